output "vpc_id" {
  description = "ID of the VPC."
  value       = aws_vpc.this.id
}

output "subnet_ids" {
  description = "IDs of the public subnets, one per zone."
  value       = aws_subnet.public[*].id

  # What starts there finds the internet.
  depends_on = [aws_route.internet, aws_route_table_association.public]
}
