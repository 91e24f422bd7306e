//! Two machines, joined by a link with a round trip, a rate and a queue. It needs root.
//!
//! Each machine is a network namespace, and this process carries their IP packets between two TUN devices. So unlike with
//! [`super::PeerLinks`], TCP itself notices the link: a handshake takes a round trip, connections compete, and packets get lost.
//! The threads, and with them the namespaces, end with the process.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::fd::AsFd as _;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// The MTU of a TUN device.
const PACKET_BYTES_MAX: usize = 1500;
/// The packets that may be on their way in one direction: a second at 200 Mbit/s.
const PACKETS_IN_FLIGHT_MAX: usize = 16 << 10;

/// Makes the standard input the TUN device `tun0`, without packet headers. Rust cannot call `TUNSETIFF` without `unsafe`.
const CREATE_DEVICE: &str = r#"my $request = pack("Z16 s x22", "tun0", 0x1001); ioctl(STDIN, 0x400454ca, $request) or die "TUNSETIFF: $!""#;

/// One end of a [`PacketLink`].
#[derive(Debug)]
pub struct Machine {
    /// Its address on the link.
    pub address: Ipv4Addr,
    namespace: File,
}

/// See the module documentation.
#[derive(Debug)]
pub struct PacketLink {
    /// One machine.
    pub near: Machine,
    /// The other one.
    pub far: Machine,
    is_cut: Arc<AtomicBool>,
}

impl PacketLink {
    /// An address on the link that no machine has. Packets to it are dropped.
    pub const DEAD_ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 9, 0, 1);
    /// A packet that would have to wait for longer is dropped. So a busy link adds up to this much to the round trip.
    pub const QUEUE_TIME_MAX: Duration = Duration::from_millis(200);

    /// The rate applies to each direction.
    pub fn new(round_trip: Duration, bits_per_second: u32) -> anyhow::Result<Self> {
        let (near, far) =
            (Machine::new(Ipv4Addr::new(10, 9, 0, 2))?, Machine::new(Ipv4Addr::new(10, 9, 0, 3))?);
        let (near_device, far_device) = (near.create_device()?, far.create_device()?);
        let link = Self { near, far, is_cut: Arc::default() };
        for (from, to, address) in
            [(&near_device, &far_device, link.far.address), (&far_device, &near_device, link.near.address)]
        {
            link.carry_packets(
                from.try_clone()?,
                (to.try_clone()?, address),
                round_trip / 2,
                bits_per_second,
            );
        }
        Ok(link)
    }

    /// While it is cut, it drops all packets.
    pub fn set_cut(&self, is_cut: bool) {
        self.is_cut.store(is_cut, Ordering::Relaxed);
    }

    fn carry_packets(
        &self,
        mut from: File,
        (mut to, address): (File, Ipv4Addr),
        latency: Duration,
        bits_per_second: u32,
    ) {
        let (is_cut, (sender, in_flight)) =
            (Arc::clone(&self.is_cut), mpsc::sync_channel(PACKETS_IN_FLIGHT_MAX));
        thread::spawn(move || {
            let (mut buffer, mut idle_at) = ([0; PACKET_BYTES_MAX], Instant::now());
            while let Ok(length) = from.read(&mut buffer) {
                let (packet, now) = (&buffer[..length], Instant::now());
                let is_addressed = packet.get(16..20) == Some(&address.octets()[..]);
                if is_addressed && !is_cut.load(Ordering::Relaxed) && idle_at <= now + Self::QUEUE_TIME_MAX {
                    idle_at = idle_at.max(now) + Duration::from_secs(8 * length as u64) / bits_per_second;
                    drop(sender.send((idle_at + latency, packet.to_vec())));
                }
            }
        });
        thread::spawn(move || {
            for (due, packet) in in_flight {
                // Reason to sleep: this simulates the link.
                thread::sleep(due.saturating_duration_since(Instant::now()));
                // A packet that the kernel refuses is lost.
                drop(to.write_all(&packet));
            }
        });
    }
}

impl Machine {
    fn new(address: Ipv4Addr) -> anyhow::Result<Self> {
        // The process holds the namespace until it is opened here.
        let mut holder = Command::new("unshare")
            .args(["--net", "sh", "-c", "echo; exec cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("run unshare")?;
        let ready = holder.stdout.as_mut().context("its output")?.read_exact(&mut [0]);
        let namespace = ready.and_then(|()| File::open(format!("/proc/{}/ns/net", holder.id())));
        holder.wait()?;
        Ok(Self { address, namespace: namespace.context("create a network namespace")? })
    }

    /// Runs `action` on this machine. The sockets, threads and processes that it creates stay there.
    pub fn run<T>(&self, action: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let enter = |namespace: &File| {
            move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))
                .context("enter a network namespace")
        };
        let before = File::open("/proc/thread-self/ns/net")?;
        enter(&self.namespace)?;
        let result = action();
        enter(&before)?;
        result
    }

    /// Starts a TCP proxy on this machine, with the kernel's default buffers.
    pub fn start_proxy(&self, port: u16, target: SocketAddr) -> anyhow::Result<()> {
        self.run(|| {
            let listener = TcpListener::bind((self.address, port)).context("a port for a proxy")?;
            thread::spawn(move || {
                for caller in listener.incoming().flatten() {
                    thread::spawn(move || forward_connection(&caller, target));
                }
            });
            Ok(())
        })
    }

    fn create_device(&self) -> anyhow::Result<File> {
        self.run(|| {
            let device = File::options().read(true).write(true).open("/dev/net/tun").context("open /dev/net/tun")?;
            let created = Command::new("perl").args(["-e", CREATE_DEVICE]).stdin(device.try_clone()?).status()?;
            // Reno fills the queue, as CUBIC does. But CUBIC ends its slow start early when this process is late, so its times vary.
            let script = format!(
                "ip link set lo up; ip address add {} dev tun0; ip link set tun0 up; ip route add 10.9.0.0/24 dev tun0 congctl reno",
                self.address
            );
            ensure!(
                created.success() && Command::new("sh").args(["-ec", &script]).status()?.success(),
                "cannot set up a TUN device"
            );
            Ok(device)
        })
    }
}

fn forward_connection(caller: &TcpStream, target: SocketAddr) -> io::Result<()> {
    let onward = TcpStream::connect(target)?;
    let copy = |mut from: &TcpStream, mut to: &TcpStream| {
        let mut chunk = [0; 16 << 10];
        drop(to.set_nodelay(true));
        while let Ok(length @ 1..) = from.read(&mut chunk)
            && to.write_all(&chunk[..length]).is_ok()
        {}
        // This ends the other direction too.
        drop(to.shutdown(Shutdown::Both));
    };
    thread::scope(|scope| {
        scope.spawn(|| copy(caller, &onward));
        copy(&onward, caller);
    });
    Ok(())
}
