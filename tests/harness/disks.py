"""File systems that a test can freeze or fill. Requires root."""

import contextlib
import errno
import itertools
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Self

_BLOCK_BYTES = 4096


class Disk:
    """An ext4 file system on a loop device, owned by `postgres`. The image is `PATH.img`."""

    # No blocks are reserved for root, and no initialization continues in the background.
    _MKFS: tuple[str, ...] = ("mkfs.ext4", "-q", "-m", "0", "-E", "lazy_itable_init=0,lazy_journal_init=0")

    def __init__(self, path: Path, size_bytes: int) -> None:
        self.path = path
        self._size_bytes = size_bytes
        self._image = path.with_name(f"{path.name}.img")
        self._filler = path / "filler"
        self._empty_files = path / "empty-files"
        self._file_numbers = itertools.count()
        self._frozen = False
        with self._image.open("w") as image:
            image.truncate(size_bytes)
        subprocess.run([*self._MKFS, self._image], check=True)
        path.mkdir()
        subprocess.run(["mount", "-o", "loop", self._image, path], check=True)
        shutil.chown(path, "postgres", "postgres")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.remove()

    def freeze(self) -> None:
        """Blocks all writes in the kernel. A blocked process cannot be killed until `thaw`."""
        subprocess.run(["fsfreeze", "--freeze", self.path], check=True)
        self._frozen = True

    def thaw(self) -> None:
        """Does nothing if the file system is not frozen."""
        if self._frozen:
            subprocess.run(["fsfreeze", "--unfreeze", self.path], check=True)
            self._frozen = False

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        self.freeze()
        try:
            yield
        finally:
            self.thaw()

    def fill(self, percent_free: int = 0) -> None:
        """Allocates all but `percent_free` of the disk. Call it again to take space freed since."""
        chunk = self._size_bytes
        with self._filler.open("ab") as filler:
            while (chunk := min(chunk, self._bytes_above(percent_free))) >= _BLOCK_BYTES:
                try:
                    os.posix_fallocate(filler.fileno(), os.fstat(filler.fileno()).st_size, chunk)
                except OSError as error:
                    if error.errno != errno.ENOSPC:
                        raise
                    chunk //= 2

    def use_inodes(self, leave_free: int = 0) -> None:
        """Creates empty files until `leave_free` inodes remain. Call it again to take freed ones."""
        self._empty_files.mkdir(exist_ok=True)
        try:
            for _ in range(os.statvfs(self.path).f_favail - leave_free):
                os.mknod(self._empty_files / str(next(self._file_numbers)))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise

    def free(self) -> None:
        """Releases what `fill` and `use_inodes` have taken."""
        self._filler.unlink(missing_ok=True)
        if self._empty_files.exists():
            shutil.rmtree(self._empty_files)

    def remove(self) -> None:
        """Unmounts the file system and deletes its image."""
        self.thaw()
        subprocess.run(["umount", "--lazy", self.path], check=True)
        self._image.unlink()

    def _bytes_above(self, percent_free: int) -> int:
        usage = os.statvfs(self.path)
        return (usage.f_bavail - usage.f_blocks * percent_free // 100) * usage.f_frsize


class XfsDisk(Disk):
    """The same with XFS."""

    _MKFS = ("mkfs.xfs", "-q")

    def shut_down(self) -> None:
        """Makes every access fail with EIO until `remount`."""
        subprocess.run(["xfs_io", "-x", "-c", "shutdown -f", self.path], check=True)

    def remount(self) -> None:
        """No process may use the file system."""
        subprocess.run(["umount", self.path], check=True)
        subprocess.run(["mount", "-o", "loop", self._image, self.path], check=True)


class MemoryDisk:
    """A tmpfs owned by `postgres`. Filling it takes no time and no memory."""

    def __init__(self, path: Path, size_bytes: int) -> None:
        self.path = path
        self._size_bytes = size_bytes
        path.mkdir(exist_ok=True)
        options = f"size={size_bytes},mode=700"
        subprocess.run(["mount", "-t", "tmpfs", "-o", options, "pgherd-test", path], check=True)
        shutil.chown(path, "postgres", "postgres")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.remove()

    def fill(self) -> None:
        """Shrinks the file system to the size of its contents."""
        # The kernel refuses the new size if the contents have grown since they were measured.
        for _ in range(50):
            usage = os.statvfs(self.path)
            # A size of zero would mean unlimited.
            used_blocks = max(1, usage.f_blocks - usage.f_bfree)
            if self._resize(used_blocks * usage.f_frsize).returncode == 0:
                return
        raise RuntimeError(f"could not shrink {self.path}: its contents keep growing")

    def free(self) -> None:
        self._resize(self._size_bytes).check_returncode()

    def remove(self) -> None:
        subprocess.run(["umount", "--lazy", self.path], check=True)

    def _resize(self, size_bytes: int) -> subprocess.CompletedProcess[bytes]:
        command = ["mount", "-o", f"remount,size={size_bytes}", str(self.path)]
        return subprocess.run(command, capture_output=True, check=False)
