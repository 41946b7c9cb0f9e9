output "cache" {
  description = "URL of the binary cache, for `nixos.substituters` in the `fleet` module."
  value       = local.cache
}

output "public_key" {
  description = "Public key of the cache, for `nixos.trusted_public_keys` in the `fleet` module."
  value       = var.public_key
}

output "channel" {
  description = "URL of the channel, for `channel` in the `service` module."
  value       = "${local.channel}?region=${local.region}"
}

output "userdata" {
  description = "The instance's first-boot script, as plain text."
  value       = local.userdata
}

output "role_name" {
  description = "Name of the instance's role. Attach AmazonSSMManagedInstanceCore to log in and read `journalctl -u amazon-init`."
  value       = aws_iam_role.builder.name
}

output "role_arn" {
  description = "ARN of the instance's role. To let jobs push, give it as `aws` of a deployer in `people` of the `fleet` module."
  value       = aws_iam_role.builder.arn
}

output "security_group_id" {
  description = "ID of the instance's security group, for `operator_security_group_ids` in the `fleet` module."
  value       = aws_security_group.builder.id
}
