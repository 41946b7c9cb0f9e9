//! STS endpoints. A region name is untrusted input, so it must be in this table before it is used
//! in a URL.

use super::Refusal;

/// An isolated group of regions with its own accounts, roles and ARNs.
#[derive(Debug)]
pub(super) struct Partition {
    /// The name used in ARNs.
    pub(super) name: &'static str,
    domain: &'static str,
    regions: &'static [&'static str],
}

/// Matches the partition data of the AWS SDKs.
const PARTITIONS: [Partition; 8] = [
    Partition {
        name: "aws",
        domain: "amazonaws.com",
        regions: &[
            "af-south-1",
            "ap-east-1",
            "ap-east-2",
            "ap-northeast-1",
            "ap-northeast-2",
            "ap-northeast-3",
            "ap-south-1",
            "ap-south-2",
            "ap-southeast-1",
            "ap-southeast-2",
            "ap-southeast-3",
            "ap-southeast-4",
            "ap-southeast-5",
            "ap-southeast-6",
            "ap-southeast-7",
            "ca-central-1",
            "ca-west-1",
            "eu-central-1",
            "eu-central-2",
            "eu-north-1",
            "eu-south-1",
            "eu-south-2",
            "eu-west-1",
            "eu-west-2",
            "eu-west-3",
            "il-central-1",
            "me-central-1",
            "me-south-1",
            "mx-central-1",
            "sa-east-1",
            "us-east-1",
            "us-east-2",
            "us-west-1",
            "us-west-2",
        ],
    },
    Partition {
        name: "aws-cn",
        domain: "amazonaws.com.cn",
        regions: &["cn-north-1", "cn-northwest-1"],
    },
    Partition { name: "aws-eusc", domain: "amazonaws.eu", regions: &["eusc-de-east-1"] },
    Partition {
        name: "aws-iso",
        domain: "c2s.ic.gov",
        regions: &["us-iso-east-1", "us-iso-west-1"],
    },
    Partition {
        name: "aws-iso-b",
        domain: "sc2s.sgov.gov",
        regions: &["us-isob-east-1", "us-isob-west-1"],
    },
    Partition { name: "aws-iso-e", domain: "cloud.adc-e.uk", regions: &["eu-isoe-west-1"] },
    Partition {
        name: "aws-iso-f",
        domain: "csp.hci.ic.gov",
        regions: &["us-isof-east-1", "us-isof-south-1"],
    },
    Partition {
        name: "aws-us-gov",
        domain: "amazonaws.com",
        regions: &["us-gov-east-1", "us-gov-west-1"],
    },
];

/// The partition that a region is in.
pub(super) fn find(region: &str) -> Result<&'static Partition, Refusal> {
    let found = PARTITIONS.iter().find(|partition| partition.regions.contains(&region));
    found.ok_or_else(|| Refusal::Region(super::validate::truncate(region)))
}

impl Partition {
    /// The regional STS endpoint. Never FIPS or dual-stack, because both sides must agree on the
    /// signed host name.
    pub(super) fn url(&self, region: &str) -> String {
        format!("https://sts.{region}.{}/", self.domain)
    }
}
