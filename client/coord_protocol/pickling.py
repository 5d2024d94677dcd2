"""Base class for exceptions that can be pickled, so that they can be passed from one process to another."""


class PicklableError(Exception):
    """Exception that is pickled and copied without a call to `__init__`, whose parameters may differ from `args`."""

    def __reduce__(self) -> tuple[object, ...]:
        return _restore_error, (type(self), self.args), self.__dict__

    def __copy__(self) -> PicklableError:
        """Return a copy that keeps the cause. Pickling drops the cause, which may not be picklable."""
        error = _restore_error(type(self), self.args)
        error.__dict__.update(self.__dict__)
        error.__cause__ = self.__cause__
        return error


def _restore_error(kind: type[PicklableError], args: tuple[object, ...]) -> PicklableError:
    error = kind.__new__(kind)
    error.args = args
    return error
