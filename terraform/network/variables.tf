variable "name" {
  type        = string
  description = "Name of the VPC."

  validation {
    condition     = length(var.name) > 0
    error_message = "Give the VPC a name, such as that of its cluster."
  }
}

variable "cidr" {
  type        = string
  default     = "10.0.0.0/16"
  description = "Address range of the VPC. Each subnet gets a sixteenth of it. Changing it replaces the VPC, which takes everything in it down."

  validation {
    condition     = can(cidrhost(var.cidr, 0)) && try(tonumber(split("/", var.cidr)[1]) >= 16 && tonumber(split("/", var.cidr)[1]) <= 23, false)
    error_message = "The range looks like 10.0.0.0/16, and its prefix is from /16 to /23: a load balancer needs subnets of /27 or more."
  }
}

variable "zones" {
  type        = number
  default     = 3
  description = "Number of availability zones, each with one subnet. A load balancer needs two; with three, a fleet survives the loss of one. Lowering it takes zones from the load balancer at once, while hosts still run there."

  validation {
    condition     = contains([2, 3, 4, 5, 6], var.zones)
    error_message = "There are subnets in 2 to 6 zones; a load balancer needs two."
  }
}

variable "tags" {
  type        = map(string)
  default     = {}
  description = "Tags for all resources."
}
