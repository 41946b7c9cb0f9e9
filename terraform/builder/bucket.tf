# Cache, channel and public key. Only the builder writes here: whoever writes the channel decides what hosts run.

data "aws_partition" "current" {}

resource "aws_s3_bucket" "releases" {
  bucket_prefix = "${var.name}-"
  force_destroy = var.force_destroy
  tags          = var.tags

  lifecycle {
    # A new name would replace the bucket, from which running hosts get their releases.
    ignore_changes = [bucket_prefix]
  }
}

resource "aws_s3_bucket_public_access_block" "releases" {
  bucket                  = aws_s3_bucket.releases.id
  block_public_acls       = true
  block_public_policy     = true
  ignore_public_acls      = true
  restrict_public_buckets = true
}

resource "aws_s3_object" "public_key" {
  bucket  = aws_s3_bucket.releases.id
  key     = "public-key"
  content = "${var.public_key}\n"
}

resource "aws_s3_bucket_policy" "readers" {
  count = length(var.reader_account_ids) > 0 ? 1 : 0

  bucket = aws_s3_bucket.releases.id

  policy = jsonencode({
    Version = "2012-10-17"
    Statement = [
      for name, statement in {
        ReadReleases = { Action = "s3:GetObject", Resource = "${aws_s3_bucket.releases.arn}/*" }
        # Otherwise what is missing looks forbidden.
        FindReleases    = { Action = "s3:ListBucket", Resource = aws_s3_bucket.releases.arn }
        } : merge({ Sid = name, Effect = "Allow" }, statement, {
          Principal     = { AWS = [for account in var.reader_account_ids : "arn:${data.aws_partition.current.partition}:iam::${account}:root"] }
      })
    ]
  })
}
