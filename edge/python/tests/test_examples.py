import re
import runpy
import subprocess
import sys

import pytest

from brokers import ROOT

PIPELINE = ROOT / "examples/flights/pipeline.py"


def run(*arguments):
    return subprocess.run([sys.executable, *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout


def test_the_flights_keep_their_order_while_the_topic_splits(broker):
    output = run(PIPELINE, "--brokers", broker.address, "--rate", "8000")
    assert "flights has 8 ranges" in output
    readme = PIPELINE.with_name("README.md").read_text()
    assert all(line in readme for line in output.splitlines()[-3:])


def test_the_pipeline_notices_a_reordering():
    report = runpy.run_path(str(PIPELINE))["Report"]()
    for number in (1, 2, 1):
        report.add(b"N1", {"leg": number, "day": "2013-01-01", "late": False})
    with pytest.raises(RuntimeError, match="leg 4 arrived after leg 2"):
        report.add(b"N1", {"leg": 4})


def test_the_programs_in_the_guide_run_and_pass_mypy(broker, tmp_path):
    guide = (ROOT / "docs/developers/python-client.md").read_text()
    programs = re.findall(r"```python\n(import .*?)```", guide, re.DOTALL)
    assert programs
    for number, program in enumerate(programs):
        path = tmp_path / f"program{number}.py"
        path.write_text(program.replace("localhost:4040", broker.address))
        assert "b'alice' b'paid'" in run(path)
    # In strict mode, each comment is an error unless its line has that error.
    (tmp_path / "mistakes.py").write_text(
        "import malachi\n"
        "client = malachi.connect(usr='a')  # type: ignore[call-arg]\n"
        "client.admin.create_topic('t', ranges='4')  # type: ignore[arg-type]\n"
        "client.consumer('t').poll().value  # type: ignore[union-attr]\n"
    )
    subprocess.run([sys.executable, "-m", "mypy", "--strict", tmp_path], check=True)
