output "url" {
  description = "URL of the service. It responds after the first release."
  value       = "http://${aws_lb.this.dns_name}"
}

output "region" {
  description = "AWS region."
  value       = var.region
}

output "cluster" {
  description = "Name of the cluster and its Auto Scaling group."
  value       = module.fleet.autoscaling_group_name
}

output "agents" {
  description = "Value of --agent for engineers in `operator_cidrs`."
  value       = "ec2-public:${var.name}"
}

output "tls" {
  description = "Value of --tls."
  value       = module.fleet.tls
}

output "userdata" {
  description = "The hosts' first-boot script. Print it with `terraform output -raw userdata`."
  value       = module.fleet.userdata
  # It has no secrets, but its 300 lines would scroll the other outputs away.
  sensitive = true
}

output "cache" {
  description = "URL of the Nix cache."
  value       = module.builder.cache
}

output "public_key" {
  description = "The key that hosts trust."
  value       = module.builder.public_key
}

output "system_channel" {
  description = "URL of the object that names the system of new hosts."
  value       = module.builder.channel
}
