"""Installs, compiles and runs Java software. A class path is a list of directories with jars or classes."""

import shutil
from pathlib import Path

from part import call

QUICK = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]
# Without it, the JVM prints a warning when Snappy or Zstandard loads its library.
NATIVE_CODECS = "--enable-native-access=ALL-UNNAMED"
LOGGER = "org.slf4j:slf4j-simple:1.7.36"


def install(directory: Path, coordinates: list[str]) -> Path:
    """Replaces `directory` by the jars of each `group:artifact:version[:classifier]`, with dependencies."""

    def named(*values: object) -> str:
        tags = ["groupId", "artifactId", "version", "classifier"]
        return "".join(f"<{tag}>{value}</{tag}>" for tag, value in zip(tags, values, strict=False))

    listed = "".join(f"<dependency>{named(*it.split(':'))}</dependency>" for it in coordinates)
    header = f"<modelVersion>4.0.0</modelVersion>{named('malachi', 'compat', 0)}"
    return install_pom(directory, f"<project>{header}<dependencies>{listed}</dependencies></project>")


def install_pom(directory: Path, text: str) -> Path:
    pending, installed = directory / "pending.xml", directory / "pom.xml"
    if not installed.exists() or installed.read_text() != text:
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(parents=True)
        pending.write_text(text)
        goal = ["dependency:copy-dependencies", f"-DoutputDirectory={directory}"]
        call(["mvn", "-q", "-B", "-f", pending, *goal], env={"JDK_JAVA_OPTIONS": " ".join(QUICK)})
        pending.rename(installed)
    return directory


def build(source: Path, into: Path, path: list[Path]) -> None:
    """Compiles a file of the default package, unless its class is newer than the file and the jars."""
    compiled = into / f"{source.stem}.class"
    if not compiled.exists() or any(it.stat().st_mtime > compiled.stat().st_mtime for it in [source, *path]):
        compile_all([source], into, path)


def compile_all(sources: list[Path], into: Path, path: list[Path]) -> None:
    call(["javac", *(f"-J{it}" for it in QUICK), "-proc:none", "-cp", joined(path), "-d", into, *sources])


def command(path: list[Path], heap: str = "256m", level: str = "warn") -> list:
    """A JVM's command, up to its main class. `level` applies to `LOGGER`."""
    logging = f"-Dorg.slf4j.simpleLogger.defaultLogLevel={level}"
    return ["java", f"-Xmx{heap}", *QUICK, NATIVE_CODECS, logging, "-cp", joined(path)]


def joined(path: list[Path]) -> str:
    return ":".join(f"{directory}:{directory}/*" for directory in path)
