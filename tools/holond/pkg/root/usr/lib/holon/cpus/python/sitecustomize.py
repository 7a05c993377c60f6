"""Python imports this module at startup, because a balanced job has its directory in PYTHONPATH.

It loads holon_cpus, leaves the search path as it would be without Holon, and then imports the
sitecustomize that it has hidden. Python 2 reads it too, so it has to keep to that syntax.
"""
import os
import sys

if sys.hexversion >= 0x03070000:
    __import__("holon_cpus").install()

_directory = os.path.dirname(__file__)
sys.path[:] = [entry for entry in sys.path if entry != _directory]
_this = sys.modules.pop(__name__)
try:
    __import__(__name__)
except ImportError as error:
    if getattr(error, "name", __name__) != __name__:
        raise
finally:
    # The import that runs this code expects to find a module under its name.
    sys.modules.setdefault(__name__, _this)
