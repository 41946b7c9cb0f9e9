"""A failure and a signal at each step, with fakes of all programs."""

import json
import os
import re
import signal
from collections.abc import Callable, Iterator
from functools import partial

from machine import EXAMPLE, RANGE, Machine, read, wait_until

Test = Callable[[Machine], None]

# A call of each step.
FREE_STEPS = {
    "tools": "^terraform version",
    "credentials": "^aws sts",
    "quota": "^aws ec2 describe-instances",
    "prepare": "^terraform init",
    "plan": "^terraform plan",
    "build": "^nix build.*app",
}
BILLED_STEPS = {
    "apply": "^terraform apply",
    "publish": "^nix .* copy",
    "boot": "^deployinator .* status --output",
    "push": "^deployinator .* push",
    "smoke_test": "^smoke-test",
}


def assert_nothing_created(machine: Machine) -> None:
    assert not re.search("terraform (apply|destroy)|delete-", machine.calls)
    assert "nothing was created" in machine.report


def assert_destroyed(machine: Machine) -> None:
    assert not (machine.fake / "group").exists()
    assert not (machine.fake / "network").exists()
    assert not machine.state.exists()
    assert not (machine.folder / "signing.key").exists()
    assert not read(machine.fake / "signalled").startswith("terraform")
    wait_until(lambda: not machine.processes(), "the end of all processes")


def assert_diagnosed(machine: Machine) -> None:
    for host in ["i-1", "i-2", "i-3"]:
        assert f"console of {host}\n" in machine.report
    assert "everything was destroyed" in machine.report


def failure(step: str, machine: Machine) -> None:
    machine.set("fail", (FREE_STEPS | BILLED_STEPS)[step])
    if step == "boot":
        # This step repeats its call until its time is up.
        script = machine.example / "try-on-aws.sh"
        text = re.sub(r"run_step boot \d+", "run_step boot 5", read(script))
        script.write_text(text)
    machine.run(5 if step in FREE_STEPS else 1)

    assert re.search(rf"^{step} +\d+ s  (failed|stopped)$", machine.report,
                     re.M)
    assert "planted failure" in machine.report
    assert "planted failure" in machine.output
    if step in FREE_STEPS:
        assert_nothing_created(machine)
        return
    assert_destroyed(machine)
    assert_diagnosed(machine)
    if step != "apply":
        for text in ["events", "logs web", "logs worker"]:
            assert f"output of {text}" in machine.report


def interrupted(step: str, how: str, machine: Machine) -> None:
    machine.set("hold", (FREE_STEPS | BILLED_STEPS)[step])
    machine.start("--yes")
    machine.wait_until_held()
    if how == "Ctrl-C":
        machine.type(b"\x03")
    elif how == "SIGHUP":
        machine.close_terminal()
    else:
        machine.send(signal.SIGTERM)
    if step == "apply":
        machine.wait_for(lambda: "first finishes" in machine.output, "that")
        assert "delete-" not in machine.calls
        machine.unset("hold")
    machine.expect_exit(130)

    assert f"interrupted by {how} during the step {step}" in machine.report
    if step in FREE_STEPS:
        assert_nothing_created(machine)
    else:
        assert (machine.fake / "applied").exists()
        assert_diagnosed(machine)
    assert_destroyed(machine)


def test_cost_and_way_out_precede_the_question(machine: Machine) -> None:
    machine.start()
    machine.wait_for(lambda: "[y/N]" in machine.output, "the question")
    for text in ["cents an hour", "t3.small", f"{machine.folder}/destroy.sh"]:
        assert text in machine.output
    assert "terraform apply" not in machine.calls
    machine.type(b"y\n")
    machine.expect_exit(0)

    for step in [*FREE_STEPS, *BILLED_STEPS, "destroy"]:
        assert re.search(rf"^{step} +\d+ s  ok$", machine.report, re.M)
    assert_destroyed(machine)
    assert "nothing of" in machine.destroy_by_hand(0)


def answer(keys: bytes, code: int, machine: Machine) -> None:
    machine.start()
    machine.wait_for(lambda: "[y/N]" in machine.output, "the question")
    machine.type(keys)
    machine.expect_exit(code)
    assert_nothing_created(machine)


def test_account_is_checked_again_after_the_build(machine: Machine) -> None:
    machine.set("hold", FREE_STEPS["build"])
    machine.start("--yes")
    machine.wait_until_held()
    machine.set("account", "210987654321")
    machine.unset("hold")
    machine.expect_exit(5)
    assert_nothing_created(machine)


def test_invalid_usage_starts_nothing(machine: Machine) -> None:
    for line in [
        f"./try-on-aws.sh {RANGE}",
        "./try-on-aws.sh --yes",
        "./try-on-aws.sh --yes example.com",
        f"./try-on-aws.sh --yes --force {RANGE}",
        "./try-on-aws.sh --yes 192.168.1.5/32",
        "./try-on-aws.sh --yes 999.0.113.7/32",
        f"AWS_REGION= ./try-on-aws.sh --yes {RANGE}",
        f"XDG_STATE_HOME=~/'a b' ./try-on-aws.sh --yes {RANGE}",
        "try-on-aws/destroy.sh",
    ]:
        assert "error: " in machine.shell(line, machine.example, 64)
    assert machine.calls == ""


def refusal(settings: dict[str, str], text: str, machine: Machine) -> None:
    for name, value in settings.items():
        machine.set(name, value)
    machine.run(5)
    assert text in machine.output
    assert "nix build" not in machine.calls
    assert_nothing_created(machine)


def test_unknown_quota_is_only_a_notice(machine: Machine) -> None:
    machine.set("fail", "service-quotas")
    # A newer Nix that can sign in.
    machine.set("s3", "while parsing S3 URI")
    machine.set("s3-with-key", "Unsupported protocol")
    machine.run(0)
    assert "cannot read your quota" in machine.output


def closed_pipe(step: str, machine: Machine) -> None:
    machine.set("hold", (FREE_STEPS | BILLED_STEPS)[step])
    reader, writer = os.pipe()
    machine.start("--yes", stdout=writer)
    os.close(writer)
    machine.wait_until_held()
    os.close(reader)
    machine.unset("hold")
    machine.expect_exit(130)
    assert "interrupted by a closed output" in machine.report
    assert ("terraform apply" in machine.calls) == (step in BILLED_STEPS)
    assert_destroyed(machine)


def test_signals_do_not_stop_the_destroy(machine: Machine) -> None:
    machine.set("hold", "^terraform destroy")
    machine.start("--yes")
    machine.wait_until_held()
    machine.type(b"\x03\x03")
    machine.send(signal.SIGTERM)
    machine.close_terminal()
    machine.unset("hold")
    machine.expect_exit(0)
    assert_destroyed(machine)


def failed_destroy(setting: str, value: str, machine: Machine) -> None:
    machine.set("hold", BILLED_STEPS["smoke_test"])
    machine.start("--yes")
    machine.wait_until_held()
    machine.set(setting, value)
    machine.unset("hold")
    machine.expect_exit(2)
    assert "RESOURCES MAY REMAIN" in machine.report
    assert "may still be billed" in machine.output
    assert machine.state.exists()
    if setting == "account":
        assert not re.search("terraform destroy|delete-", machine.calls)

    machine.destroy_by_hand(2)
    assert machine.state.exists()
    machine.unset(setting)
    machine.destroy_by_hand(0)
    assert_destroyed(machine)


def test_printed_command_waits_for_an_orphaned_apply(machine: Machine) -> None:
    machine.set("hold", BILLED_STEPS["apply"])
    machine.start("--yes")
    machine.wait_until_held()
    machine.send(signal.SIGKILL)
    machine.expect_exit(-signal.SIGKILL)
    assert re.search("^apply +started$", machine.report, re.M)

    # The command's own output closes after its first line.
    first_line = machine.shell(
        f"set -o pipefail; {machine.folder}/destroy.sh"
        ' | { read -r line; echo "$line"; exec <&-; rm "$FAKE/hold"; }',
        machine.home,
    )
    assert first_line.startswith("waiting for the end of an apply")
    assert (machine.fake / "applied").exists()
    assert_destroyed(machine)


def test_killed_script_leaves_no_loop_running(machine: Machine) -> None:
    # With `--output json`, the command line prints its errors to stdout.
    machine.set("status", '{"error": "no agent"}')
    machine.start("--yes")
    machine.wait_for(lambda: "status --output" in machine.calls, "boot")
    log = machine.folder / "logs/boot"
    machine.wait_for(lambda: "no agent" in read(log), "the cause in the log")
    machine.send(signal.SIGKILL)
    machine.destroy_by_hand(0)
    assert_destroyed(machine)


def test_next_run_warns_of_a_killed_one(machine: Machine) -> None:
    machine.set("hold", BILLED_STEPS["publish"])
    machine.start("--yes")
    machine.wait_until_held()
    machine.power_off()
    killed = machine.folder
    machine.set("fail", FREE_STEPS["tools"])
    machine.run(5)
    assert f"end it with: {killed}/destroy.sh" in machine.output
    assert (killed / "repository/terraform.tfstate").exists()


def publish(settings: dict[str, str], code: int, copies: int,
            machine: Machine) -> None:
    machine.shell(
        "git init --quiet shop; cd shop; git -c protocol.file.allow=always"
        f" submodule add {machine.source} deployinator;"
        f" deployinator/{EXAMPLE}/init.sh {RANGE}", machine.home,
    )
    assert not list(machine.home.glob("shop/try-on-aws*"))
    for name, value in settings.items():
        machine.set(name, value)
    machine.shell("shop/publish.sh system", machine.home, code)
    assert machine.calls.count(" copy --to ") == copies
    assert (machine.fake / "channel").exists() == (code == 0)


def cases() -> Iterator[tuple[str, Test]]:
    for step in FREE_STEPS | BILLED_STEPS:
        yield f"failure in {step}", partial(failure, step)
    for step, how in [
        ("build", "Ctrl-C"), ("apply", "Ctrl-C"), ("apply", "SIGHUP"),
        ("publish", "SIGTERM"), ("boot", "Ctrl-C"), ("push", "SIGHUP"),
        ("smoke_test", "Ctrl-C"),
    ]:
        yield f"{how} in {step}", partial(interrupted, step, how)
    for step in ["build", "apply"]:
        yield f"closed pipe in {step}", partial(closed_pipe, step)
    yield "answer: Enter", partial(answer, b"\n", 5)
    yield "answer: Ctrl-C", partial(answer, b"\x03", 130)

    for setting, value in [
        ("fail", "^terraform destroy"), ("fail", "list-buckets"),
        ("account", "210987654321"), ("lost-disk", ""),
    ]:
        test = partial(failed_destroy, setting, value)
        yield f"destroy with {setting} {value}", test

    cpus = {"CoreCount": 13, "ThreadsPerCore": 2}
    instances = [{"InstanceType": kind, "CpuOptions": cpus}
                 for kind in ["m6i.large", "g5.large"]]
    busy = json.dumps({"Reservations": [{"Instances": instances}]})
    # The lines about S3 are those of Debian's Nix 2.8 and 2.34.
    for settings, text in [
        ({"instances": busy}, "26 of your 32 are in use"),
        ({"vpc-quota": "1.0"}, "1 of your 1 are in use"),
        ({"arn": "arn:aws:iam::123456789012:root"}, "root user"),
        ({"s3": "because Nix is not built with S3 support"}, "sign in to S3"),
        ({"s3": "while parsing S3 URI",
          "s3-with-key": "(built without AWS support)"}, "sign in to S3"),
    ]:
        yield f"refusal: {list(settings)}", partial(refusal, settings, text)

    for settings, code, copies in [
        ({"slow-copies": "2"}, 0, 3),
        ({"fail": " copy "}, 1, 1),
        ({"fail": " copy ", "new-login-each-time": ""}, 1, 10),
    ]:
        test = partial(publish, settings, code, copies)
        yield f"publish.sh: {list(settings)}", test

    for name, function in globals().items():
        if name.startswith("test_"):
            yield name, function
