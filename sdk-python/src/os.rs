//! The connected sockets that wake an event loop, for each operating system.

#[cfg(unix)]
pub(crate) use unix::{Socket, descriptor, socket_pair};
#[cfg(windows)]
pub(crate) use windows::{Socket, descriptor, socket_pair};

#[cfg(unix)]
mod unix {
    use std::os::fd::{AsRawFd as _, RawFd};

    use pyo3::prelude::*;

    pub(crate) type Socket = std::os::unix::net::UnixStream;

    pub(crate) fn socket_pair(_: Python<'_>) -> PyResult<(Socket, Socket)> {
        Ok(Socket::pair()?)
    }

    pub(crate) fn descriptor(socket: &Socket) -> RawFd {
        socket.as_raw_fd()
    }
}

#[cfg(windows)]
mod windows {
    use std::os::windows::io::{AsRawSocket as _, FromRawSocket as _, RawSocket};

    use pyo3::prelude::*;

    pub(crate) type Socket = std::net::TcpStream;

    /// Windows has no socket pairs. Python emulates them with a TCP connection on the loopback interface.
    pub(crate) fn socket_pair(py: Python<'_>) -> PyResult<(Socket, Socket)> {
        let pair = py.import("socket")?.call_method0("socketpair")?;
        let first = take_over(&pair.get_item(0)?)?;
        let second = take_over(&pair.get_item(1)?)?;
        Ok((first, second))
    }

    fn take_over(socket: &Bound<'_, PyAny>) -> PyResult<Socket> {
        let descriptor: RawSocket = socket.call_method0("detach")?.extract()?;
        // SAFETY: `detach` returns an open socket, which Python no longer uses or closes.
        let socket = unsafe { Socket::from_raw_socket(descriptor) };
        // Otherwise each wake-up would wait for the acknowledgement of the previous one.
        socket.set_nodelay(true)?;
        Ok(socket)
    }

    pub(crate) fn descriptor(socket: &Socket) -> RawSocket {
        socket.as_raw_socket()
    }
}
