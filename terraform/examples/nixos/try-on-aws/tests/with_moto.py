"""Real Terraform and a real `aws` command against moto, beside another fleet.

Afterwards, moto must list exactly the resources that it had before.
"""

import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import boto3
from botocore.config import Config

from machine import ROOT, Machine, read, wait_until
from with_fakes import Test

# The service, the call, and the identifiers in its answer.
LISTS = [
    ("autoscaling", "describe_auto_scaling_groups",
     "AutoScalingGroups[].AutoScalingGroupName"),
    ("ec2", "describe_instances",
     "Reservations[].Instances[] | [?State.Name!='terminated'].InstanceId"),
    ("ec2", "describe_internet_gateways",
     "InternetGateways[].InternetGatewayId"),
    ("ec2", "describe_launch_templates", "LaunchTemplates[].LaunchTemplateId"),
    ("ec2", "describe_security_groups",
     "SecurityGroups[?GroupName!='default'].GroupId"),
    ("ec2", "describe_subnets", "Subnets[].SubnetId"),
    ("ec2", "describe_volumes", "Volumes[].VolumeId"),
    ("ec2", "describe_vpcs", "Vpcs[].VpcId"),
    ("elbv2", "describe_load_balancers", "LoadBalancers[].LoadBalancerArn"),
    ("elbv2", "describe_target_groups", "TargetGroups[].TargetGroupArn"),
    ("iam", "list_instance_profiles", "InstanceProfiles[].Arn"),
    ("iam", "list_roles", "Roles[].Arn"),
    ("s3", "list_buckets", "Buckets[].Name"),
]


class Cloud:
    def __init__(self, url: str) -> None:
        session = boto3.Session("test", "test", region_name="eu-west-1")
        self.clients: dict[str, Any] = {
            service: session.client(
                service, endpoint_url=url, config=Config(proxies={}))
            for service in {service for service, _, _ in LISTS}
        }

    def resources(self) -> set[str]:
        found: set[str] = set()
        for service, call, path in LISTS:
            pages = self.clients[service].get_paginator(call).paginate()
            found.update(pages.search(path))
        return found

    def tag_disks(self, name: str) -> None:
        """Gives a fleet's disks their template's tags, which moto does not."""
        ec2 = self.clients["ec2"]
        pages = ec2.get_paginator("describe_instances").paginate(
            Filters=[{"Name": "tag:deployinator:cluster", "Values": [name]}])
        disks = pages.search(
            "Reservations[].Instances[].BlockDeviceMappings[].Ebs.VolumeId")
        [template] = [
            template["LaunchTemplateId"] for template
            in ec2.describe_launch_templates()["LaunchTemplates"]
            if template["LaunchTemplateName"].startswith(name)]
        [version] = ec2.describe_launch_template_versions(
            LaunchTemplateId=template)["LaunchTemplateVersions"]
        for tags in version["LaunchTemplateData"]["TagSpecifications"]:
            if tags["ResourceType"] == "volume":
                ec2.create_tags(Resources=list(disks), Tags=tags["Tags"])

    def create_other_fleet(self) -> None:
        """Creates resources with the example's default name."""
        ec2 = self.clients["ec2"]
        vpc = ec2.create_vpc(CidrBlock="10.9.0.0/16")["Vpc"]["VpcId"]
        ec2.create_tags(
            Resources=[vpc], Tags=[{"Key": "Name", "Value": "shop"}])
        subnet = ec2.create_subnet(VpcId=vpc, CidrBlock="10.9.0.0/24")
        subnet_id = subnet["Subnet"]["SubnetId"]
        self.clients["elbv2"].create_load_balancer(
            Name="shop", Subnets=[subnet_id])
        ec2.create_launch_template(
            LaunchTemplateName="shop",
            LaunchTemplateData={"ImageId": "ami-0123456789abcdef1",
                                "InstanceType": "t3.small"})
        self.clients["autoscaling"].create_auto_scaling_group(
            AutoScalingGroupName="shop", MinSize=1, MaxSize=1,
            LaunchTemplate={"LaunchTemplateName": "shop", "Version": "1"},
            VPCZoneIdentifier=subnet_id,
            Tags=[{"Key": "deployinator:cluster", "Value": "shop",
                   "PropagateAtLaunch": True}])
        self.clients["s3"].create_bucket(
            Bucket="shop-builder-1",
            CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})


@contextmanager
def moto(machine: Machine) -> Iterator[Cloud]:
    log = machine.home / "moto.log"
    images = ROOT / "crates/dev/xtask/src/terraform/images.json"
    with open(log, "wb") as output:
        server = subprocess.Popen(
            [sys.executable, "-u", "-m", "moto.server",
             "-H", "127.0.0.1", "-p", "0"],
            env={"MOTO_AMIS_PATH": str(images),
                 "S3_IGNORE_SUBDOMAIN_BUCKETNAME": "true"},
            stdout=output, stderr=output,
        )
    try:
        address = re.compile(r"Running on (http://127\.0\.0\.1:\d+)\n")
        wait_until(
            lambda: address.search(read(log)) or server.poll() is not None,
            "moto")
        [url] = address.findall(read(log))
        machine.environment |= {
            "MOTO": url,
            "AWS_ENDPOINT_URL": url,
            "AWS_EC2_METADATA_SERVICE_ENDPOINT": url,
            "CHECKPOINT_DISABLE": "1",
            "REAL_AWS": program("aws"),
            "REAL_TERRAFORM": program("terraform"),
            "TF_CLI_CONFIG_FILE": os.environ["TF_CLI_CONFIG_FILE"],
        }
        # moto would read the endpoint's first label as a bucket name.
        (machine.example / "moto_override.tf").write_text(
            'provider "aws" {\n  s3_use_path_style = true\n}\n')
        machine.commit()

        cloud = Cloud(url)
        cloud.create_other_fleet()
        before = cloud.resources()
        yield cloud
        assert cloud.resources() == before, cloud.resources() ^ before
        assert not machine.state.exists()
    finally:
        server.kill()
        server.wait()


def program(name: str) -> str:
    # Debian's package comes first, because a shim may need the real home.
    path = shutil.which(name, path="/usr/bin") or shutil.which(name)
    assert path, f"{name} is not on the PATH"
    return path


def test_passes_despite_another_fleets_settings(machine: Machine) -> None:
    other = machine.home / "other-fleet"
    other.mkdir()
    (machine.example / "backend.tf").write_text(
        'terraform {\n  backend "local" {\n'
        f'    path = "{other}/terraform.tfstate"\n  }}\n}}\n')
    (machine.example / "my.auto.tfvars").write_text('name = "shop"\n')
    (machine.home / ".config/deployinator").mkdir(parents=True)

    with moto(machine) as cloud:
        before = cloud.resources()
        machine.environment |= {
            "DEPLOYINATOR_AGENTS": "ec2:other-fleet",
            "GIT_DIR": f"{other}/.git",
            "SIGNING_KEY": f"{other}/key",
            "TF_CLI_ARGS": f"-state={other}/terraform.tfstate",
            "TF_CLI_ARGS_apply": "-var=name=other-fleet",
            "TF_DATA_DIR": f"{other}/.terraform",
            "TF_VAR_organisation": "other-fleet",
            "TF_WORKSPACE": "other-fleet",
            "XDG_CONFIG_HOME": f"{machine.home}/.config",
        }
        machine.set("hold", "^smoke-test")
        machine.start("--yes")
        machine.wait_until_held()

        created = cloud.resources() - before
        name = machine.folder.name
        assert name in created
        assert len([id for id in created if id.startswith("i-")]) == 3
        [bucket] = [id for id in created if id.startswith(f"{name}-builder-")]
        cloud.clients["s3"].head_object(Bucket=bucket, Key="system")
        assert f"--agent ec2-public:{name} " in machine.calls
        cloud.tag_disks(name)
        machine.unset("hold")
        machine.expect_exit(0)

    assert "--lifecycle-hook-name deployinator\n" in machine.calls
    assert read(machine.fake / "leaks") == ""
    assert list(other.iterdir()) == []


def test_repeated_ctrl_c_leaves_nothing(machine: Machine) -> None:
    def interrupt(step: str, text: str) -> None:
        machine.wait_for(lambda: f"{step} ..." in machine.output, step)
        log = machine.folder / "logs" / step
        machine.wait_for(lambda: text in read(log), text)
        machine.type(b"\x03")

    with moto(machine) as cloud:
        machine.set("hold", "describe-scaling-activities")
        machine.start("--yes")
        interrupt("apply", "Creating...")
        interrupt("apply", "Still creating...")
        machine.wait_until_held()
        cloud.tag_disks(machine.folder.name)
        machine.unset("hold")
        interrupt("destroy", "Destroying...")
        machine.expect_exit(130)
    assert machine.report.count("console and agent's log of i-") == 3
    assert "(exit code" not in machine.report


def test_printed_command_works_after_a_power_cut(machine: Machine) -> None:
    with moto(machine) as cloud:
        machine.set("hold", "^nix .* copy")
        machine.start("--yes")
        machine.wait_until_held()
        machine.power_off()
        cloud.tag_disks(machine.folder.name)

        # A Terraform that is killed may not have recorded its last resources.
        state = json.loads(read(machine.state))
        lost = {"aws_lb", "aws_lb_listener", "aws_autoscaling_group",
                "aws_autoscaling_lifecycle_hook"}
        assert lost < {resource["type"] for resource in state["resources"]}
        state["resources"] = [resource for resource in state["resources"]
                              if resource["type"] not in lost]
        machine.state.write_text(json.dumps(state))
        machine.destroy_by_hand(0)


def cases() -> Iterator[tuple[str, Test]]:
    for name, function in globals().items():
        if name.startswith("test_"):
            yield f"moto: {name}", function
