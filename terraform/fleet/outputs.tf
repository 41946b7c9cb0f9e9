output "userdata" {
  description = "The hosts' first-boot script, as plain text."
  value       = local.userdata
}

output "config" {
  description = "Contents of /etc/deployinator/20-fleet.toml on each host."
  value       = local.config
}

output "autoscaling_group_name" {
  description = "Name of the Auto Scaling group, the same as the cluster's."
  value       = aws_autoscaling_group.fleet.name
}

output "security_group_id" {
  description = "ID of the hosts' security group. Allow it on databases and other dependencies of your services."
  value       = aws_security_group.host.id
}

output "role_name" {
  description = "Name of the hosts' role."
  value       = aws_iam_role.host.name
}

output "tls" {
  description = "Value of DEPLOYINATOR_TLS that lets a CI job verify the agents without AWS credentials."
  value       = "aws:${var.name}/${aws_iam_role.host.arn}"
}
