"""Loads and runs modules of CPython's test suite, from Debian's libpython3.13-testsuite."""

import fnmatch
import gc
import importlib
import os
import re
import socket
import threading
import types
import unittest

# Patterns for the ends of test names, by the reason for leaving them out. A test whose result
# Holon changes does not belong here, but in docs/reference/differences.md.
LEFT_OUT = {
    "could ask a name server": """
        GeneralModuleTests.testHostnameRes GeneralModuleTests.test_host_resolution*
        GeneralModuleTests.test_getfqdn_* GeneralModuleTests.testGetaddrinfo
        GeneralModuleTests.testSockName GeneralModuleTests.test_idna
    """,
    "uses a socket family that is not confined to the loopback interface": """
        *CANTest.* ISOTPTest.* J1939Test.* *RDSTest.* *QIPCRTR* *VSOCK* *Bluetooth* *HyperV* TIPC*
    """,
    "needs UDP-Lite, which Linux no longer has": "*UDPLITE*",
    "measures time, or needs a child to start within a fraction of a second": """
        TimerfdTests.*_ABSTIME TimerfdTests.*_initval TimerfdTests.*_interval TimerfdTests.*_poll
        TimerfdTests.*_select TimerfdTests.*_non_blocking *SelectorTestCase.test_timeout
        test_check_output_timeout test_communicate_timeout test_run_with_shell_timeout_*
        NetworkConnectionBehaviourTest.* test_communicate_repeated_call_after_stdout_close
    """,
    "mostly burns CPU time, or starts dozens of processes": """
        test_signal.StressTest.* TestArchives.* *_many_open_files test_setrusage_refcount
        test_no_leaking test_swap_std_fds_with_one_closed TestTemporaryDirectory.*_on_shutdown*
        ForkTests.test_fork
    """,
    "repeats another class with a change that mostly concerns the library": """
        ProcessTestCaseNoPoll.* TestPosixSpawnP.* DefaultSelectorTestCase.* Bytes*alkTests.*
        Unicode*FileObjectClassTestCase.* *BufferedFileObjectClassTestCase.* RecvmsgInto*UDP*
    """,
}


def flatten(suite):
    for test in suite:
        yield from flatten(test) if isinstance(test, unittest.TestSuite) else [test]


def open_terminals_early(count):
    """Creating a terminal takes a process home, so no test would use one from another node."""
    create = os.openpty
    terminals = [create() for _ in range(count)]
    os.openpty = lambda: terminals.pop() if terminals else create()


def allow_for_slow_sockets(module):
    """Each call on a proxy socket takes an emulated round trip, and a move can take seconds."""

    class PatientEvent(threading.Event):
        """Some threads wait only a second for their peer, and then continue without it."""

        def wait(self, timeout=None):
            return super().wait(timeout and max(timeout, module.support.LOOPBACK_TIMEOUT))

    def small_socket(_):
        sock = socket.socket()
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            sock.setsockopt(socket.SOL_SOCKET, option, 16 << 10)
        return sock

    stop_reading = module.SendfileUsingSendTest.testWithTimeoutTriggeredSend

    def stop_reading_until_client_ends(test):
        stop_reading(test)
        test.done.wait()

    module.threading = types.SimpleNamespace(**{**vars(threading), "Event": PatientEvent})
    # These fill a connection 512 bytes at a time, which takes thousands of calls by default.
    module.SendmsgTCPTest.newSocket = module.InterruptedSendTimeoutTest.newSocket = small_socket
    # Its server would reset the connection after a second, before the client has filled it.
    module.SendfileUsingSendTest.testWithTimeoutTriggeredSend = stop_reading_until_client_ends


def load(modules):
    # The default enables all optional resources, among them the network.
    support = vars(importlib.import_module("test.support"))
    support["use_resources"] = []
    # Calls on a proxy socket take emulated round trips, and a move can interrupt any wait.
    support["LOOPBACK_TIMEOUT"] *= 9
    patterns = " ".join(LEFT_OUT.values()).split()
    left_out = re.compile("|".join(fnmatch.translate(f"*.{it}") for it in patterns))
    tests = {}
    for name in modules:
        module = importlib.import_module(f"test.{name}")
        if name == "test_epoll":
            # It reads the clock only to demand that a call takes less than 10 ms.
            vars(module)["time"] = types.SimpleNamespace(monotonic=lambda: 0.0)
        if name == "test_socket":
            allow_for_slow_sockets(module)
        for test in flatten(unittest.defaultTestLoader.loadTestsFromModule(module)):
            if not left_out.match(test.id()):
                tests[test.id().removeprefix("test.")] = test
    if count := sum(it.startswith(("test_tty.", "test_termios.", "test_ioctl.")) for it in tests):
        open_terminals_early(count)
    # Many tests force a collection, which would otherwise scan all the imported modules.
    gc.freeze()
    return tests


def run(tests, reply):
    result = unittest.TestResult()

    class OnDemand(unittest.TestSuite):
        """One suite for all tests, so that class and module fixtures are set up only once."""

        _cleanup = False

        def __iter__(self):
            for test in tests:
                started = result.testsRun
                yield test
                if problems := result.errors + result.failures:
                    reply("fail", "".join(f"{it}\n{why[-2000:]}" for it, why in problems[:3]))
                elif result.skipped or result.testsRun == started:
                    reply("skip", "; ".join(why for _, why in result.skipped))
                else:
                    reply("pass", "")
                result.errors, result.failures, result.skipped = [], [], []

    OnDemand().run(result)
