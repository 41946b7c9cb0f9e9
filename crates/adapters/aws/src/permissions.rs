//! The AWS actions that the agent calls, and the least-privilege IAM policy for them.
//!
//! Every call takes an [`Action`], so no call can be missing from the policy.

/// An AWS API action that the agent calls.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Action {
    /// Lists the fleet's instances.
    DescribeInstances,
    /// Reads a target group's type and settings.
    DescribeTargetGroups,
    /// Reads the deregistration delay.
    DescribeTargetGroupAttributes,
    /// Reads a load balancer's enabled zones.
    DescribeLoadBalancers,
    DescribeTargetHealth,
    RegisterTargets,
    DeregisterTargets,
    /// Reads an Auto Scaling group's health check type, size and age.
    DescribeAutoScalingGroups,
    /// Finds the termination hook.
    DescribeLifecycleHooks,
    /// Extends the termination hook's timeout.
    RecordLifecycleActionHeartbeat,
    /// Lets the termination proceed.
    CompleteLifecycleAction,
    /// Reads a channel or an archive from S3.
    GetObject,
    /// Reads a secret from Parameter Store.
    GetParameter,
    /// Reads a secret from Secrets Manager.
    GetSecretValue,
    /// Reads the state of a CloudWatch alarm.
    DescribeAlarms,
}

/// Also required for S3 objects and secrets that are encrypted with a customer managed KMS key.
pub const DECRYPT: &str = "kms:Decrypt";

/// A policy statement. The variant name is its `Sid`.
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

    /// The statement's `Resource`. Most `Describe*` actions do not support resource-level
    /// permissions.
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

    /// The action's name in an IAM policy.
    #[must_use]
    pub fn permission(self) -> &'static str {
        match self {
            Self::DescribeInstances => "ec2:DescribeInstances",
            Self::DescribeTargetGroups => "elasticloadbalancing:DescribeTargetGroups",
            Self::DescribeTargetGroupAttributes => {
                "elasticloadbalancing:DescribeTargetGroupAttributes"
            }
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

    /// The API operation name.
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

/// The IAM policy for a host's role, as JSON, with upper-case placeholders for resource names.
/// `arn:*` matches every partition, including China and GovCloud.
#[must_use]
pub fn policy() -> String {
    let text = |sid: &str, permissions: &[&str], resource: &str| {
        let names: Vec<String> =
            permissions.iter().map(|name| format!("        \"{name}\"")).collect();
        format!(
            "    {{\n      \"Sid\": \"{sid}\",\n      \"Effect\": \"Allow\",\n      \"Action\": [\n{}\n      ],\n      \
             \"Resource\": \"{resource}\"\n    }}",
            names.join(",\n")
        )
    };
    let statement = |statement: Statement| {
        let actions = Action::ALL.into_iter().filter(|action| action.statement() == statement);
        let permissions: Vec<&str> = actions.map(Action::permission).collect();
        text(&format!("{statement:?}"), &permissions, statement.resource())
    };
    // S3 calls KMS on behalf of the role.
    let decrypt = text("Decrypt", &[DECRYPT], "arn:*:kms:REGION:ACCOUNT:key/ID");
    let statements: Vec<String> =
        Statement::ALL.into_iter().map(statement).chain([decrypt]).collect();
    format!(
        "{{\n  \"Version\": \"2012-10-17\",\n  \"Statement\": [\n{}\n  ]\n}}\n",
        statements.join(",\n")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn policy_lists_each_action_exactly_once() {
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
        let mentions: usize =
            services.into_iter().map(|prefix| policy.matches(prefix).count()).sum();
        // Two resource ARNs also contain a service prefix.
        assert_eq!(mentions, Action::ALL.len() + 2);
    }

    #[test]
    fn only_describe_actions_use_wildcard_resource() {
        let policy = policy();
        assert!(!policy.contains("arn:aws:"), "other partitions have other names");
        for action in Action::ALL {
            let is_scoped = !action.name().starts_with("Describe");
            assert_eq!(action.statement().resource() != "*", is_scoped, "{action:?}");
        }
        let (_, rest) = policy.split_once("DelayTermination").unwrap();
        assert!(rest.contains("autoScalingGroupName/NAME") && !rest.contains("\"*\""), "{rest}");
    }

    #[test]
    fn guide_contains_current_policy() {
        let file =
            std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/guide/aws.md");
        let page = std::fs::read_to_string(&file).expect("read the guide");
        let begin = "<!-- The policy is generated. To write it again: UPDATE_DOCS=1 cargo test -p aws -->\n```json\n";
        let end = "```\n";
        let at = page.find(begin).expect("start marker") + begin.len();
        let to = at + page[at..].find(end).expect("end marker");
        if std::env::var_os("UPDATE_DOCS").is_some() {
            let written = format!("{}{}{}", &page[..at], policy(), &page[to..]);
            std::fs::write(&file, written).expect("write docs/guide/aws.md");
            return;
        }
        assert!(
            page[at..to] == policy(),
            "docs/guide/aws.md is not current: UPDATE_DOCS=1 cargo test -p aws"
        );
    }
}
