"""Checks the verification and the page's arithmetic. No broker runs."""

import tempfile
import unittest
from pathlib import Path

import main  # noqa: F401 (It makes the modules of `compat` importable.)

import records
import report
from results import FULL, Results


class Tests(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.results = Results(Path(directory.name, "cpu.json"))

    def save(self, load: str, arm: str, cpu: list[float], effort: dict = FULL) -> None:
        rounds = [{"bytes": 1e9, "cpu": seconds, "core": 0.8} for seconds in cpu]
        self.results.save({"load": load, "arm": arm, "build": "", "effort": effort, "rounds": rounds})

    def test_missing_repeated_reordered_and_corrupt_records_fail(self) -> None:
        first, second = (b"0|" + line for line in records.lines(2))
        records.verify([first, second], 2, has_values=True)
        for output in [[first], [first, second, b"1" + first], [second, first], [first, second.upper()]]:
            with self.assertRaises(RuntimeError):
                records.verify(output, 2, has_values=True)

    def test_a_verdict_needs_both_medians_and_marks_a_short_run(self) -> None:
        target = report.Target("gzip", report.CPU, 0.7, "kafka")
        self.save("gzip", "malachi", [1, 2, 9])
        self.assertEqual(report.verdict(self.results, target), "not run")
        for cpu, effort, expected in [
            ([4], FULL, "met: 0.5"),
            ([2], FULL | {"warm_up": 0}, "**missed**: 1†"),
            ([], FULL, "**failed**"),
        ]:
            self.save("gzip", "kafka", cpu, effort)
            self.assertEqual(report.verdict(Results(self.results.file), target), expected)

    def test_compiling_does_not_count_against_kafka(self) -> None:
        rounds = [{"bytes": 1e9, "cpu": 4, "jit": 1}]
        self.results.save({"load": "lz4", "arm": "kafka", "build": "", "effort": FULL, "rounds": rounds})
        self.assertEqual(report.value(self.results, "lz4", "kafka", report.CPU), 3)
        self.assertEqual(report.value(self.results, "lz4", "kafka", "JIT, %"), 25)

    def test_the_ceiling_is_per_node_and_the_lower_of_two_limits(self) -> None:
        self.save("produce", "malachi", [4])
        self.save("replicated", "malachi", [24])
        self.assertEqual(report.ceiling(self.results, "produce"), ["5", "1,200", "the core thread"])
        self.assertEqual(report.ceiling(self.results, "replicated"), ["16", "2,000", "all cores"])
