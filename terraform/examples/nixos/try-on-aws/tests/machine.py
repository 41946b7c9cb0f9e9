"""A user's machine for one test: a clone of the sources, a home, and fakes."""

import os
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[4]
EXAMPLE = "terraform/examples/nixos"
RANGE = "203.0.113.7/32"
TIMEOUT_SECS = 300
SECRET_KEY = "aws-secret-key"
# fake.sh puts these into its errors.
PRIVATE = [
    SECRET_KEY,
    "c2lnbmluZy1zZWNyZXQ",
    "ASIA0123456789ABCDEF",
    "signed-token",
    "proxy-password",
    "123456789012",
    "user/ann",
    "YWRtaW4tYXJu",
    "203.0.113.7",
]


def wait_until(condition: Callable[[], object], description: str) -> None:
    deadline = time.monotonic() + TIMEOUT_SECS
    while not condition():
        assert time.monotonic() < deadline, f"timed out: {description}"
        time.sleep(0.1)


def read(file: Path) -> str:
    return file.read_text(errors="replace") if file.exists() else ""


class Machine:
    def __init__(self, home: Path) -> None:
        self.home = home
        self.fake = home / "fake"
        self.source = home / "source"
        self.example = self.source / EXAMPLE
        self.process: subprocess.Popen[bytes] | None = None
        self.terminal: int | None = None
        self.environment = {
            "PATH": f"{self.fake}/bin:{os.environ['PATH']}",
            "HOME": str(home),
            "FAKE": str(self.fake),
            "AWS_REGION": "eu-west-1",
            "AWS_ACCESS_KEY_ID": "test",
            "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
            "AWS_EC2_METADATA_DISABLED": "true",
        }

        (self.fake / "bin").mkdir(parents=True)
        for name in ["aws", "curl", "deployinator", "nix", "sleep",
                     "terraform"]:
            (self.fake / "bin" / name).symlink_to(HERE / "fake.sh")
        # A developer's own `terraform apply` may have left these.
        state = shutil.ignore_patterns(".terraform*", "*.tfstate*", "_build")
        for folder in ["terraform", "nixos"]:
            shutil.copytree(ROOT / folder, self.source / folder, ignore=state)
        # The lab runs the real smoke test, which needs real agents.
        shutil.copy(HERE / "fake.sh", self.example / "smoke-test.sh")
        self.shell("git init --quiet", self.source)
        self.commit()

    def shell(self, line: str, folder: Path, code: int = 0) -> str:
        result = subprocess.run(
            ["bash", "-ec", line], cwd=folder, env=self.environment,
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT, text=True, timeout=TIMEOUT_SECS,
        )
        assert result.returncode == code, (result.returncode, result.stdout)
        return result.stdout

    def commit(self) -> None:
        self.shell(
            "git add --all; git -c user.name=Ann -c user.email=ann@example.com"
            " commit --quiet --message Sources", self.source,
        )

    def set(self, name: str, value: str = "") -> None:
        """Changes a setting of fake.sh."""
        (self.fake / "new").write_text(value)
        (self.fake / "new").rename(self.fake / name)

    def unset(self, name: str) -> None:
        (self.fake / name).unlink(missing_ok=True)

    def start(self, *options: str, stdout: int | None = None) -> None:
        """Starts the script on a terminal, whose session it leads."""
        self.terminal, user_side = os.openpty()
        script = f"{self.example}/try-on-aws.sh"
        with open(self.home / "output", "wb") as output:
            self.process = subprocess.Popen(
                ["env", "--default-signal", "setsid", "--ctty", script,
                 *options, RANGE],
                cwd=self.home, env=self.environment, stdin=user_side,
                stdout=output if stdout is None else stdout, stderr=output,
            )
        os.close(user_side)

    def type(self, keys: bytes) -> None:
        assert self.terminal is not None
        os.write(self.terminal, keys)

    def close_terminal(self) -> None:
        if self.terminal is not None:
            os.close(self.terminal)
            self.terminal = None

    def send(self, number: signal.Signals) -> None:
        assert self.process is not None
        self.process.send_signal(number)

    def wait_for(self, condition: Callable[[], object], name: str) -> None:
        """Waits for a condition while the script runs."""
        assert self.process is not None
        poll = self.process.poll
        wait_until(lambda: poll() is not None or condition(), name)
        assert condition(), f"the script ended before {name}"

    def wait_until_held(self) -> None:
        """Waits for a call that matches `hold`."""
        self.wait_for(lambda: read(self.fake / "held"), "a held call")
        self.unset("held")

    def expect_exit(self, code: int) -> None:
        assert self.process is not None
        actual = self.process.wait(TIMEOUT_SECS)
        assert actual == code, f"exit code {actual}, not {code}"
        for value in PRIVATE:
            assert value not in self.report, f"the report has {value}"

    def run(self, code: int) -> None:
        self.start("--yes")
        self.expect_exit(code)

    def destroy_by_hand(self, code: int) -> str:
        """Runs the command that the script has printed."""
        command = re.findall(r"^  (\S.*destroy\.sh)$", self.output, re.M)[-1]
        return self.shell(command, self.home, code)

    def processes(self) -> list[int]:
        """All processes that have this machine's environment."""
        marker = f"FAKE={self.fake}".encode()
        found = []
        for file in Path("/proc").glob("[0-9]*/environ"):
            try:
                if marker in file.read_bytes().split(b"\0"):
                    found.append(int(file.parent.name))
            except OSError:
                continue
        return found

    def power_off(self) -> None:
        while processes := self.processes():
            for number in (signal.SIGSTOP, signal.SIGKILL):
                for process in processes:
                    try:
                        os.kill(process, number)
                    except ProcessLookupError:
                        continue
        self.close_terminal()

    @property
    def folder(self) -> Path:
        [folder] = self.home.glob(".local/state/deployinator/try-*")
        return folder

    @property
    def state(self) -> Path:
        return self.folder / "repository/terraform.tfstate"

    @property
    def output(self) -> str:
        return read(self.home / "output")

    @property
    def report(self) -> str:
        reports = self.home.glob(".local/state/deployinator/*/report.txt")
        return "".join(read(report) for report in reports)

    @property
    def calls(self) -> str:
        return read(self.fake / "calls")
