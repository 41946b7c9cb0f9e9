output "url" {
  description = "URL of the service. It responds a few minutes after the first apply."
  value       = "http://${aws_lb.this.dns_name}"
}

output "releases" {
  description = "S3 prefix for release archives."
  value       = "s3://${aws_s3_bucket.releases.id}/web"
}

output "channel" {
  description = "S3 object that names the release to deploy."
  value       = "s3://${aws_s3_bucket.releases.id}/${aws_s3_object.channel.key}"
}

output "userdata" {
  description = "The hosts' first-boot script."
  value       = module.fleet.userdata
}
