"""Python imports this module at startup, because holon.ko has put its directory into PYTHONPATH.

It loads holon_cpus, leaves that variable and the search path as they would be without Holon, and
then imports the sitecustomize that it has hidden. Python 2 must be able to read it too.
"""
import os
import sys

if sys.hexversion >= 0x03070000:
    __import__("holon_cpus").install()

_directory = os.path.dirname(__file__)
sys.path[:] = [entry for entry in sys.path if entry != _directory]
_first, _colon, _callers = os.environ.get("PYTHONPATH", "").partition(":")
if _first == _directory and _colon:
    # The directory also stands in for an empty value.
    os.environ["PYTHONPATH"] = "" if _callers == _directory else _callers
elif _first == _directory:
    del os.environ["PYTHONPATH"]
_this = sys.modules.pop(__name__)
try:
    __import__(__name__)
except ImportError as error:
    if getattr(error, "name", __name__) != __name__:
        raise
finally:
    # The import that runs this code expects to find a module under its name.
    sys.modules.setdefault(__name__, _this)
