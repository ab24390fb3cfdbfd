# The supervisor of planet-agent puts this file first in PYTHONPATH. It makes open() write each sample at once, because
# Python discards its buffers at a signal, and at the end of a worker of multiprocessing. Python 2 must be able to parse it.
import io
import os
import sys


def _unbuffer_samples(samples):
    import builtins

    original = io.open
    try:
        output = os.fstat(1)
    except OSError:
        output = None

    def open(file, mode="r", buffering=-1, *args, **kwargs):
        f = original(file, mode, buffering, *args, **kwargs)
        wants_buffer = buffering > 1 or "b" in mode and "+" in mode
        if wants_buffer or not f.writable():
            return f
        opened = os.fstat(f.fileno())
        is_samples = os.path.samestat(opened, samples)
        if "b" in mode:  # the program may still put a buffer in front of this file
            return f.detach() if is_samples and buffering else f
        if is_samples:
            os.set_blocking(f.fileno(), False)  # has no effect on a regular file, and tells the supervisor that there is no buffer
        if is_samples or output and os.path.samestat(opened, output):
            f.reconfigure(line_buffering=True)
        return f

    class Open:  # like the built-in, and unlike a function, an instance does not become a method of a class that stores it
        __call__ = staticmethod(open)

        def __reduce__(self):
            return "open"

    builtins.open = io.open = hook = Open()
    hook.__module__, hook.__name__, hook.__qualname__, hook.__doc__, hook.__wrapped__ = "io", "open", "open", original.__doc__, original


def _main():
    directory = os.path.dirname(os.path.abspath(__file__))
    samples = os.path.join(os.path.dirname(directory), "outputs", "metrics.csv")
    if sys.version_info >= (3, 7) and os.path.exists(samples):
        _unbuffer_samples(os.stat(samples))
    # The program sees its usual path, and gets the sitecustomize that this file has hidden.
    sys.path[:] = [entry for entry in sys.path if entry != directory]
    this = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ImportError as error:
        sys.modules[__name__] = this
        if __name__ not in str(error):
            raise


_main()
