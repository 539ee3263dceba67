"""What the kernel says of the threads of running servers."""

import contextlib
import os
from pathlib import Path

from nodes import until


class Threads(contextlib.ExitStack):
    """The threads that these processes have now. One that has ended counts for nothing."""

    def __init__(self, pids: list[int]) -> None:
        super().__init__()
        self.files: dict[str, list[int]] = {"stat": [], "schedstat": []}
        for thread in (thread for pid in pids for thread in Path(f"/proc/{pid}/task").iterdir()):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                for name, files in self.files.items():
                    files.append(self.enter_context(open(thread / name, "rb", 0)).fileno())

    def read(self, name: str) -> list[bytes]:
        contents = []
        for file in self.files[name]:
            try:
                contents.append(os.pread(file, 128, 0))
            except ProcessLookupError:
                continue
        return contents

    def cpu_ns(self) -> int:
        return sum(int(it.split()[0]) for it in self.read("schedstat"))

    def are_idle(self) -> bool:
        # While the states are read, a thread may wake another and fall asleep. Its CPU time gives that away.
        before = self.read("schedstat")
        return all(b") S " in it for it in self.read("stat")) and self.read("schedstat") == before

    def await_idle(self) -> None:
        until("the servers are idle", self.are_idle, pause_s=0.0005)
