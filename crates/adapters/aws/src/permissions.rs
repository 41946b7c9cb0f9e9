//! What the agent calls, and what a host's role must allow for it: nothing more.
//!
//! Every call names its [`Action`], so that a call without a permission here cannot be made.

/// A call to AWS that the agent makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Action {
    /// Who is in the fleet.
    DescribeInstances,
    /// Whether a target group can be used, and how.
    DescribeTargetGroups,
    /// How long a drain takes.
    DescribeTargetGroupAttributes,
    /// Where a load balancer sends requests to.
    DescribeLoadBalancers,
    /// What a target group says of a target.
    DescribeTargetHealth,
    /// Admits a target.
    RegisterTargets,
    /// Drains a target.
    DeregisterTargets,
    /// How an Auto Scaling group checks the health of its instances.
    DescribeAutoScalingGroups,
    /// What an Auto Scaling group waits for before it terminates an instance.
    DescribeLifecycleHooks,
    /// Has it wait longer.
    RecordLifecycleActionHeartbeat,
    /// Has it wait no more.
    CompleteLifecycleAction,
    /// What CI has left in a channel.
    GetObject,
    /// A secret of a service, in Parameter Store.
    GetParameter,
    /// The same in Secrets Manager.
    GetSecretValue,
    /// The state of an alarm in CloudWatch.
    DescribeAlarms,
}

/// What a role needs beside [`Action::GetObject`], and for secrets, where they are encrypted with a key of your own in KMS.
pub const DECRYPT: &str = "kms:Decrypt";

/// A part of the policy, by its `Sid`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Statement {
    FindTheFleet,
    LookAtTargetGroups,
    AdmitAndDrain,
    LookAtTheScalingGroup,
    ReadAlarms,
    DelayTermination,
    ReadTheChannel,
    ReadParameters,
    ReadSecrets,
}

impl Statement {
    const ALL: [Self; 9] = [
        Self::FindTheFleet,
        Self::LookAtTargetGroups,
        Self::AdmitAndDrain,
        Self::LookAtTheScalingGroup,
        Self::ReadAlarms,
        Self::DelayTermination,
        Self::ReadTheChannel,
        Self::ReadParameters,
        Self::ReadSecrets,
    ];

    /// What its actions are held to. AWS holds none to anything that only describe.
    fn resource(self) -> &'static str {
        match self {
            Self::FindTheFleet | Self::LookAtTargetGroups | Self::LookAtTheScalingGroup => "*",
            // CloudWatch returns composite alarms only with this scope.
            Self::ReadAlarms => "*",
            Self::AdmitAndDrain => "arn:*:elasticloadbalancing:REGION:ACCOUNT:targetgroup/NAME/*",
            Self::DelayTermination => {
                "arn:*:autoscaling:REGION:ACCOUNT:autoScalingGroup:*:autoScalingGroupName/NAME"
            }
            Self::ReadTheChannel => "arn:*:s3:::BUCKET/KEY",
            Self::ReadParameters => "arn:*:ssm:REGION:ACCOUNT:parameter/NAME",
            // AWS adds six characters to the name.
            Self::ReadSecrets => "arn:*:secretsmanager:REGION:ACCOUNT:secret:NAME-??????",
        }
    }
}

impl Action {
    /// All of them.
    pub const ALL: [Self; 15] = [
        Self::DescribeInstances,
        Self::DescribeTargetGroups,
        Self::DescribeTargetGroupAttributes,
        Self::DescribeLoadBalancers,
        Self::DescribeTargetHealth,
        Self::RegisterTargets,
        Self::DeregisterTargets,
        Self::DescribeAutoScalingGroups,
        Self::DescribeLifecycleHooks,
        Self::RecordLifecycleActionHeartbeat,
        Self::CompleteLifecycleAction,
        Self::GetObject,
        Self::GetParameter,
        Self::GetSecretValue,
        Self::DescribeAlarms,
    ];

    /// Its name in a policy.
    #[must_use]
    pub fn permission(self) -> &'static str {
        match self {
            Self::DescribeInstances => "ec2:DescribeInstances",
            Self::DescribeTargetGroups => "elasticloadbalancing:DescribeTargetGroups",
            Self::DescribeTargetGroupAttributes => "elasticloadbalancing:DescribeTargetGroupAttributes",
            Self::DescribeLoadBalancers => "elasticloadbalancing:DescribeLoadBalancers",
            Self::DescribeTargetHealth => "elasticloadbalancing:DescribeTargetHealth",
            Self::RegisterTargets => "elasticloadbalancing:RegisterTargets",
            Self::DeregisterTargets => "elasticloadbalancing:DeregisterTargets",
            Self::DescribeAutoScalingGroups => "autoscaling:DescribeAutoScalingGroups",
            Self::DescribeLifecycleHooks => "autoscaling:DescribeLifecycleHooks",
            Self::RecordLifecycleActionHeartbeat => "autoscaling:RecordLifecycleActionHeartbeat",
            Self::CompleteLifecycleAction => "autoscaling:CompleteLifecycleAction",
            Self::GetObject => "s3:GetObject",
            Self::GetParameter => "ssm:GetParameter",
            Self::GetSecretValue => "secretsmanager:GetSecretValue",
            Self::DescribeAlarms => "cloudwatch:DescribeAlarms",
        }
    }

    /// Its name in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        self.permission().split_once(':').map_or_else(|| self.permission(), |(_, name)| name)
    }

    fn statement(self) -> Statement {
        match self {
            Self::DescribeInstances => Statement::FindTheFleet,
            Self::DescribeTargetGroups
            | Self::DescribeTargetGroupAttributes
            | Self::DescribeLoadBalancers
            | Self::DescribeTargetHealth => Statement::LookAtTargetGroups,
            Self::RegisterTargets | Self::DeregisterTargets => Statement::AdmitAndDrain,
            Self::DescribeAutoScalingGroups | Self::DescribeLifecycleHooks => {
                Statement::LookAtTheScalingGroup
            }
            Self::RecordLifecycleActionHeartbeat | Self::CompleteLifecycleAction => {
                Statement::DelayTermination
            }
            Self::GetObject => Statement::ReadTheChannel,
            Self::GetParameter => Statement::ReadParameters,
            Self::GetSecretValue => Statement::ReadSecrets,
            Self::DescribeAlarms => Statement::ReadAlarms,
        }
    }
}

/// The policy of a host's role, as JSON. The groups in it stand for the cluster's own, the object for its channel, the key for the one that the object
/// is encrypted with. `arn:*` is every partition: China and GovCloud have their own.
#[must_use]
pub fn policy() -> String {
    let text = |sid: &str, permissions: &[&str], resource: &str| {
        let names: Vec<String> = permissions.iter().map(|name| format!("        \"{name}\"")).collect();
        format!(
            "    {{\n      \"Sid\": \"{sid}\",\n      \"Effect\": \"Allow\",\n      \"Action\": [\n{}\n      ],\n      \
             \"Resource\": \"{resource}\"\n    }}",
            names.join(",\n")
        )
    };
    let statement = |statement: Statement| {
        let own = Action::ALL.into_iter().filter(|action| action.statement() == statement);
        let permissions: Vec<&str> = own.map(Action::permission).collect();
        text(&format!("{statement:?}"), &permissions, statement.resource())
    };
    // S3 asks for it in the role's name.
    let decrypt = text("Decrypt", &[DECRYPT], "arn:*:kms:REGION:ACCOUNT:key/ID");
    let statements: Vec<String> = Statement::ALL.into_iter().map(statement).chain([decrypt]).collect();
    format!("{{\n  \"Version\": \"2012-10-17\",\n  \"Statement\": [\n{}\n  ]\n}}\n", statements.join(",\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_action_stands_in_the_policy_once_and_nothing_else() {
        let policy = policy();
        for action in Action::ALL {
            let name = format!("\"{}\"", action.permission());
            assert_eq!(policy.matches(&name).count(), 1, "{name}");
        }
        let services = [
            "elasticloadbalancing:",
            "autoscaling:",
            "ec2:",
            "s3:Get",
            "ssm:Get",
            "secretsmanager:Get",
            "cloudwatch:",
        ];
        let named: usize = services.into_iter().map(|of| policy.matches(of).count()).sum();
        // Two resources have one more each.
        assert_eq!(named, Action::ALL.len() + 2);
    }

    #[test]
    fn what_changes_something_is_held_to_the_clusters_own() {
        let policy = policy();
        assert!(!policy.contains("arn:aws:"), "other partitions have other names");
        for action in Action::ALL {
            let held = !action.name().starts_with("Describe");
            assert_eq!(action.statement().resource() != "*", held, "{action:?}");
        }
        let (_, rest) = policy.split_once("DelayTermination").unwrap();
        assert!(rest.contains("autoScalingGroupName/NAME") && !rest.contains("\"*\""), "{rest}");
    }

    #[test]
    fn the_guide_has_this_policy() {
        let file = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/guide/aws.md");
        let page = std::fs::read_to_string(&file).expect("the guide is there");
        let (begin, end) = (
            "<!-- The policy is generated. To write it again: UPDATE_DOCS=1 cargo test -p aws -->\n```json\n",
            "```\n",
        );
        let at = page.find(begin).expect("the guide has a place for it") + begin.len();
        let to = at + page[at..].find(end).expect("and an end of it");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            let written = format!("{}{}{}", &page[..at], policy(), &page[to..]);
            std::fs::write(&file, written).expect("docs/guide/aws.md is written");
            return;
        }
        assert!(
            page[at..to] == policy(),
            "docs/guide/aws.md is not current: UPDATE_DOCS=1 cargo test -p aws"
        );
    }
}
