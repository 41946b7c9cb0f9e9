"""Tests try-on-aws.sh. `cargo verify --only terraform` runs this.

It needs a Python with moto, and TF_CLI_CONFIG_FILE must name a mirror of the
provider. An argument selects the tests whose names contain it.
"""

import sys
import tempfile
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import with_fakes
import with_moto
from machine import Machine

# The tests with moto mostly wait, so they start first.
THREADS = 6


def passes(case: tuple[str, with_fakes.Test]) -> bool:
    name, test = case
    with tempfile.TemporaryDirectory(prefix="try-on-aws-") as home:
        machine = Machine(Path(home).resolve())
        try:
            test(machine)
            return True
        except Exception:
            print(f"FAILED: {name}\n{traceback.format_exc()}{machine.output}",
                  flush=True)
            return False
        finally:
            machine.power_off()


def main() -> int:
    wanted = sys.argv[1] if len(sys.argv) > 1 else ""
    cases = [*with_moto.cases(), *with_fakes.cases()]
    with ThreadPoolExecutor(THREADS) as pool:
        selected = [case for case in cases if wanted in case[0]]
        results = list(pool.map(passes, selected))
    print(f"{results.count(True)} passed, {results.count(False)} failed")
    return 0 if results and all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
