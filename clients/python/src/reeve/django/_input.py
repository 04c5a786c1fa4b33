"""Gives each of several processes the whole of this process's standard input."""

import os
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from select import select
from threading import Event, Lock, Thread

CHUNK_BYTES = 65536
# How soon a thread that waits for input notices that its process has ended.
POLL_SECONDS = 0.1


class SharedInput:
    """Reads while the processes run, because the input may never end: CI and ssh leave it open and silent."""

    def __init__(self) -> None:
        # An empty chunk is the end. A terminal is not read, because nobody could tell which process is asking.
        self._chunks: list[bytes] = [b""] if sys.stdin is None or sys.stdin.isatty() else []
        self._lock = Lock()

    def read_all(self) -> bytes:
        while self._chunks[-1:] != [b""]:
            self._read(len(self._chunks))
        return b"".join(self._chunks)

    @contextmanager
    def pipe(self) -> Iterator[int]:
        """A file descriptor that delivers the input from its start."""
        reader, writer = os.pipe()
        closed = Event()
        Thread(target=self._feed, args=(writer, closed), daemon=True).start()
        try:
            yield reader
        finally:
            closed.set()
            os.close(reader)

    def _feed(self, writer: int, closed: Event) -> None:
        index = 0
        with suppress(BrokenPipeError), open(writer, "wb") as pipe:
            while not closed.is_set():
                if index == len(self._chunks):
                    self._read(index)
                elif chunk := self._chunks[index]:
                    pipe.write(chunk)
                    pipe.flush()
                    index += 1
                else:
                    return

    def _read(self, index: int) -> None:
        """Adds the chunk with this index, if it arrives soon and no other thread has added it."""
        if select([sys.stdin], [], [], POLL_SECONDS)[0]:
            with self._lock:
                if index == len(self._chunks):
                    try:
                        self._chunks.append(os.read(sys.stdin.fileno(), CHUNK_BYTES))
                    except OSError:
                        # `nohup` leaves an input that cannot be read.
                        self._chunks.append(b"")
