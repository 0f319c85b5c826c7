"""The calls of the Windows API that Python does not offer. Only Windows can import this module."""

from __future__ import annotations

import ctypes
import errno
import os
import sys
from ctypes import wintypes
from functools import cache
from typing import Any

assert sys.platform == "win32"

import msvcrt  # noqa: E402  # type checkers for other systems stop at the assertion

_kernel = ctypes.WinDLL("kernel32", use_last_error=True)
_security = ctypes.WinDLL("advapi32", use_last_error=True)


def _function(name: str, result: Any, *arguments: Any, library: ctypes.CDLL = _kernel) -> Any:
    """Return a function of Windows, which raises OSError if its result is zero."""

    def check(value: int | None, *_: object) -> int:
        if not value:
            raise ctypes.WinError(ctypes.get_last_error())
        return value

    function = library[name]
    function.restype = result
    function.argtypes = arguments
    function.errcheck = check
    return function


# file locks


class _Overlapped(ctypes.Structure):
    _fields_ = (
        ("Internal", ctypes.c_size_t),
        ("InternalHigh", ctypes.c_size_t),
        ("Offset", ctypes.c_uint64),
        ("hEvent", wintypes.HANDLE),
    )


_LockFileEx = _function("LockFileEx", wintypes.BOOL, wintypes.HANDLE, *[wintypes.DWORD] * 4, wintypes.LPVOID)
_LOCKFILE_FAIL_IMMEDIATELY = 1
_LOCKFILE_EXCLUSIVE_LOCK = 2
_ERROR_LOCK_VIOLATION = 33
#: Nobody else can read or write a locked byte, so the lock is on one far beyond the end of any file.
_LOCKED_BYTE = 1 << 62


def lock_file(descriptor: int, *, shared: bool, wait: bool) -> None:
    """Lock an open file: see `roleml.shared.file_locks`."""
    flags = 0 if shared else _LOCKFILE_EXCLUSIVE_LOCK
    if not wait:
        flags |= _LOCKFILE_FAIL_IMMEDIATELY
    place = _Overlapped(Offset=_LOCKED_BYTE)
    try:
        _LockFileEx(msvcrt.get_osfhandle(descriptor), flags, 0, 1, 0, ctypes.byref(place))
    except OSError as error:
        if error.winerror == _ERROR_LOCK_VIOLATION:
            raise BlockingIOError(errno.EAGAIN, "The file is locked") from error
        raise


# handles

close_handle = _function("CloseHandle", wintypes.BOOL, wintypes.HANDLE)
_CreatePipe = _function("CreatePipe", wintypes.BOOL, *[wintypes.LPVOID] * 3, wintypes.DWORD)
_DuplicateHandle = _function(
    "DuplicateHandle", wintypes.BOOL, *[wintypes.HANDLE] * 3, wintypes.LPHANDLE, *[wintypes.DWORD] * 3
)
_THIS_PROCESS = -1
_DUPLICATE_SAME_ACCESS = 2


def create_pipe(buffer_bytes: int) -> tuple[int, int]:
    """Return a descriptor for reading from a new pipe, and a handle for writing to it."""
    reader = wintypes.HANDLE()
    writer = wintypes.HANDLE()
    _CreatePipe(ctypes.byref(reader), ctypes.byref(writer), None, buffer_bytes)
    return msvcrt.open_osfhandle(reader.value or 0, 0), writer.value or 0


def open_descriptor(handle: int) -> int:
    """Return a new file descriptor for a handle, which stays open by itself."""
    copy = wintypes.HANDLE()
    _DuplicateHandle(_THIS_PROCESS, handle, _THIS_PROCESS, ctypes.byref(copy), 0, 0, _DUPLICATE_SAME_ACCESS)
    return msvcrt.open_osfhandle(copy.value or 0, os.O_NOINHERIT)


# semaphores

_CreateSemaphore = _function(
    "CreateSemaphoreW", wintypes.HANDLE, wintypes.LPVOID, wintypes.LONG, wintypes.LONG, wintypes.LPCWSTR
)
_ReleaseSemaphore = _function(
    "ReleaseSemaphore", wintypes.BOOL, wintypes.HANDLE, wintypes.LONG, wintypes.LPVOID
)
_WaitForSingleObject = _kernel["WaitForSingleObject"]
_WaitForSingleObject.argtypes = (wintypes.HANDLE, wintypes.DWORD)
_INFINITE = 0xFFFFFFFF


class Semaphore:
    """A semaphore that processes share by its name. Its count begins at 0."""

    def __init__(self, name: str) -> None:
        self._handle = _CreateSemaphore(None, 0, 1 << 30, name)

    def release(self) -> None:
        _ReleaseSemaphore(self._handle, 1, None)

    def acquire(self, *, wait: bool = True) -> bool:
        return not _WaitForSingleObject(self._handle, _INFINITE if wait else 0)

    def close(self) -> None:
        close_handle(self._handle)


# jobs


class _JobLimits(ctypes.Structure):
    """JOBOBJECT_EXTENDED_LIMIT_INFORMATION, with arrays for the fields that stay zero."""

    _fields_ = (
        ("time_limits", ctypes.c_int64 * 2),
        ("LimitFlags", wintypes.DWORD),
        ("working_set_sizes", ctypes.c_size_t * 2),
        ("ActiveProcessLimit", wintypes.DWORD),
        ("Affinity", ctypes.c_size_t),
        ("classes", wintypes.DWORD * 2),
        ("IoInfo", ctypes.c_uint64 * 6),
        ("memory_sizes", ctypes.c_size_t * 4),
    )


_CreateJobObject = _function("CreateJobObjectW", wintypes.HANDLE, wintypes.LPVOID, wintypes.LPCWSTR)
_SetInformationJobObject = _function(
    "SetInformationJobObject", wintypes.BOOL, wintypes.HANDLE, ctypes.c_int, wintypes.LPVOID, wintypes.DWORD
)
_AssignProcessToJobObject = _function("AssignProcessToJobObject", wintypes.BOOL, *[wintypes.HANDLE] * 2)
_TerminateJobObject = _function("TerminateJobObject", wintypes.BOOL, wintypes.HANDLE, wintypes.UINT)
_OpenProcess = _function("OpenProcess", wintypes.HANDLE, wintypes.DWORD, wintypes.BOOL, wintypes.DWORD)
_EXTENDED_LIMIT_INFORMATION = 9
_JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE = 0x2000
_PROCESS_SET_QUOTA_AND_TERMINATE = 0x0101
CREATE_SUSPENDED = 4


class JobObject:
    """A group of processes. All processes that a member starts become members, and none can leave.

    With `ends_with_owner`, Windows kills the members when the process that has created the group ends.
    """

    def __init__(self, *, ends_with_owner: bool) -> None:
        self._handle = _CreateJobObject(None, None)
        if ends_with_owner:
            limits = _JobLimits(LimitFlags=_JOB_OBJECT_LIMIT_KILL_ON_JOB_CLOSE)
            _SetInformationJobObject(
                self._handle, _EXTENDED_LIMIT_INFORMATION, ctypes.byref(limits), ctypes.sizeof(limits)
            )

    def add(self, pid: int) -> None:
        process = _OpenProcess(_PROCESS_SET_QUOTA_AND_TERMINATE, False, pid)
        try:
            _AssignProcessToJobObject(self._handle, process)
        finally:
            close_handle(process)

    def kill(self, exit_code: int) -> None:
        _TerminateJobObject(self._handle, exit_code)

    def close(self) -> None:
        close_handle(self._handle)


# threads

_OpenThread = _function("OpenThread", wintypes.HANDLE, wintypes.DWORD, wintypes.BOOL, wintypes.DWORD)
_GetThreadTimes = _function("GetThreadTimes", wintypes.BOOL, wintypes.HANDLE, *[wintypes.LPVOID] * 4)
_THREAD_QUERY_LIMITED_INFORMATION = 0x0800
_TICKS_PER_S = 10_000_000


def thread_cpu_s(native_id: int) -> float:
    """Return the CPU time of a running thread."""
    created, ended, in_kernel, in_program = (ctypes.c_uint64() for _ in range(4))
    thread = _OpenThread(_THREAD_QUERY_LIMITED_INFORMATION, False, native_id)
    try:
        _GetThreadTimes(thread, *map(ctypes.byref, (created, ended, in_kernel, in_program)))
    finally:
        close_handle(thread)
    return (in_kernel.value + in_program.value) / _TICKS_PER_S


# access lists, as texts in the Security Descriptor Definition Language (SDDL)


def _security_function(name: str, *arguments: Any) -> Any:
    return _function(name, wintypes.BOOL, *arguments, library=_security)


_DWORD, _POINTER, _TEXT = wintypes.DWORD, wintypes.LPVOID, wintypes.LPCWSTR
_DescriptorFromText = _security_function(
    "ConvertStringSecurityDescriptorToSecurityDescriptorW", _TEXT, _DWORD, _POINTER, _POINTER
)
_DescriptorToText = _security_function(
    "ConvertSecurityDescriptorToStringSecurityDescriptorW", _POINTER, _DWORD, _DWORD, _POINTER, _POINTER
)
_SetFileSecurity = _security_function("SetFileSecurityW", _TEXT, _DWORD, _POINTER)
_GetFileSecurity = _security_function("GetFileSecurityW", _TEXT, _DWORD, _POINTER, _DWORD, _POINTER)
_OpenProcessToken = _security_function("OpenProcessToken", wintypes.HANDLE, _DWORD, _POINTER)
_GetTokenInformation = _security_function(
    "GetTokenInformation", wintypes.HANDLE, ctypes.c_int, _POINTER, _DWORD, _POINTER
)
_SidToText = _security_function("ConvertSidToStringSidW", _POINTER, _POINTER)
_SDDL_REVISION_1 = 1
_DACL_SECURITY_INFORMATION = 4
_TOKEN_QUERY = 8
_TOKEN_USER = 1
#: An access list has at most 64 KiB.
_MOST_DESCRIPTOR_BYTES = 1 << 17


def read_access_list(path: str) -> str:
    """Return the access list of a file or folder."""
    descriptor = ctypes.create_string_buffer(_MOST_DESCRIPTOR_BYTES)
    _GetFileSecurity(path, _DACL_SECURITY_INFORMATION, descriptor, len(descriptor), ctypes.byref(_DWORD()))
    text = wintypes.LPWSTR()
    _DescriptorToText(descriptor, _SDDL_REVISION_1, _DACL_SECURITY_INFORMATION, ctypes.byref(text), None)
    return _take_text(text)


def write_access_list(path: str, access_list: str) -> None:
    """Replace the access list of a file or folder. The files that a folder already has keep their lists."""
    descriptor = _POINTER()
    _DescriptorFromText(access_list, _SDDL_REVISION_1, ctypes.byref(descriptor), None)
    try:
        _SetFileSecurity(path, _DACL_SECURITY_INFORMATION, descriptor)
    finally:
        _kernel.LocalFree(descriptor)


@cache
def user_sid() -> str:
    """Return the security identifier (SID) of this process's user."""
    token = wintypes.HANDLE()
    _OpenProcessToken(_THIS_PROCESS, _TOKEN_QUERY, ctypes.byref(token))
    user = (_POINTER * 32)()  # a TOKEN_USER, which begins with a pointer to the SID behind it
    try:
        _GetTokenInformation(token, _TOKEN_USER, user, ctypes.sizeof(user), ctypes.byref(_DWORD()))
    finally:
        close_handle(token)
    text = wintypes.LPWSTR()
    _SidToText(user[0], ctypes.byref(text))
    return _take_text(text)


def _take_text(allocated: wintypes.LPWSTR) -> str:
    """Return a string that Windows has allocated, and free its memory."""
    text = allocated.value or ""
    _kernel.LocalFree(allocated)
    return text
