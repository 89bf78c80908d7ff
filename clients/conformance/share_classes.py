"""Archives the classes that each Java worker loads. With its archive, a worker starts in half the time."""

import subprocess
from contextlib import closing
from pathlib import Path

from topologies import Single
from worker import JAVA, JAVA_TARGET, Worker, class_archive


def list_classes(driver: str, into: Path) -> None:
    program = ["java", f"-XX:DumpLoadedClassList={into}", JAVA, driver]
    with Single() as topology, closing(Worker(driver, topology, program=program)) as worker:
        worker.acquire(name="lock")
        worker.transaction(commands=[["INCR", "data"]])
        worker.release()
        worker.requests.close()  # it ends by itself, so that the list is whole
        worker.process.wait()


def archive_classes(driver: str) -> None:
    archive, classes = class_archive(driver), JAVA_TARGET / f"{driver}.classes"
    if archive.exists() and archive.stat().st_mtime > (JAVA_TARGET / "worker.args").stat().st_mtime:
        return
    list_classes(driver, classes)
    jars = (JAVA_TARGET / "worker.classpath").read_text()
    files = [f"-XX:SharedClassListFile={classes}", f"-XX:SharedArchiveFile={archive}"]
    subprocess.run(["java", "-Xshare:dump", "-Xlog:cds=error", *files, "-cp", jars], check=True, stdout=subprocess.PIPE)


if __name__ == "__main__":
    archive_classes("lettuce")
    archive_classes("jedis")
