//! The load generator for network benchmarks, compiled offline into a static binary. `load serve` is the server. The
//! clients are `load flood ADDRESS STREAMS SECONDS`, `load connect ADDRESS TIMES`, `load echo ADDRESS:PORT CLIENTS
//! SECONDS`, `load names NAME SECONDS` and `load reach NAME`. Each prints space-separated numbers.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

/// The port that discards all data.
const SINK: u16 = 5001;
/// The port that echoes 1 KiB requests.
const ECHO: u16 = 5002;
const REQUEST_BYTES: usize = 1024;

unsafe extern "C" {
    safe fn signal(number: i32, handler: usize) -> usize;
    safe fn _exit(code: i32) -> !;
}

extern "C" fn leave(_: i32) {
    _exit(0);
}

fn main() {
    // Exit on SIGTERM (15). PID 1 of a container ignores the signal unless it installs a handler.
    signal(15, leave as extern "C" fn(i32) as usize);
    let args: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = args.iter().map(String::as_str).collect();
    let done = match words.as_slice() {
        [] | ["serve"] => serve(),
        ["flood", address, streams, seconds] => flood(address, number(streams), number(seconds)),
        ["connect", address, times] => connect(address, number(times)),
        ["echo", address, clients, seconds] => echo(address, number(clients), number(seconds)),
        ["names", name, seconds] => names(name, number(seconds)),
        ["reach", name] => reach(name),
        _ => Err(io::Error::other("invalid arguments: see the usage in tests/image/load.rs")),
    };
    if let Err(error) = done {
        eprintln!("{}: {error}", args.join(" "));
        std::process::exit(1);
    }
}

fn number(text: &str) -> u64 {
    text.parse().unwrap_or(1)
}

fn now_ns() -> u128 {
    SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_nanos()
}

fn serve() -> io::Result<()> {
    let (sink, echo) = (TcpListener::bind(("0.0.0.0", SINK))?, TcpListener::bind(("0.0.0.0", ECHO))?);
    println!("{}", now_ns());
    thread::spawn(move || each(&sink, |mut stream| while matches!(stream.read(&mut [0; 1 << 17]), Ok(1..)) {}));
    each(&echo, |mut stream| {
        let mut request = [0; REQUEST_BYTES];
        while stream.read_exact(&mut request).and_then(|()| stream.write_all(&request)).is_ok() {}
    });
    Ok(())
}

fn each(listener: &TcpListener, work: impl Fn(TcpStream) + Copy + Send + 'static) {
    for stream in listener.incoming().flatten() {
        let _ = stream.set_nodelay(true);
        thread::spawn(move || work(stream));
    }
}

/// Prints the throughput in bytes per second, and the host's total CPU seconds per gigabit.
fn flood(address: &str, streams: u64, seconds: u64) -> io::Result<()> {
    let (sent, stop) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicBool::new(false)));
    let mut threads = Vec::new();
    for _ in 0..streams {
        let mut stream = TcpStream::connect((address, SINK))?;
        let (sent, stop) = (sent.clone(), stop.clone());
        threads.push(thread::spawn(move || {
            let piece = vec![7; 1 << 17];
            while !stop.load(Ordering::Relaxed) {
                match stream.write(&piece) {
                    Ok(length) => drop(sent.fetch_add(length as u64, Ordering::Relaxed)),
                    Err(_) => return,
                }
            }
        }));
    }
    // Skip TCP slow start.
    thread::sleep(Duration::from_millis(300));
    let (before, busy, began) = (sent.load(Ordering::Relaxed), busy_seconds(), Instant::now());
    thread::sleep(Duration::from_secs(seconds));
    let (bytes, busy) = ((sent.load(Ordering::Relaxed) - before) as f64, busy_seconds() - busy);
    let took = began.elapsed().as_secs_f64();
    stop.store(true, Ordering::Relaxed);
    println!("{} {}", bytes / took, busy / (bytes * 8.0 / 1e9));
    Ok(())
}

/// Returns the total busy time of all CPUs, which excludes idle and I/O wait. `/proc/stat` counts in hundredths of a
/// second.
fn busy_seconds() -> f64 {
    let text = std::fs::read_to_string("/proc/stat").unwrap_or_default();
    let ticks = text.lines().next().unwrap_or_default().split_whitespace().skip(1).enumerate();
    let busy = ticks.filter(|(place, _)| !matches!(place, 3 | 4) && *place < 8);
    busy.filter_map(|(_, ticks)| ticks.parse::<f64>().ok()).sum::<f64>() / 100.0
}

/// Prints the median connection setup time, in seconds.
fn connect(address: &str, times: u64) -> io::Result<()> {
    let mut took = Vec::new();
    for _ in 0..times {
        let began = Instant::now();
        let stream = TcpStream::connect((address, ECHO))?;
        took.push(began.elapsed());
        drop(stream);
    }
    took.sort_unstable();
    println!("{}", took[took.len() / 2].as_secs_f64());
    Ok(())
}

/// Prints the requests per second on persistent connections.
fn echo(address: &str, clients: u64, seconds: u64) -> io::Result<()> {
    let (answered, began) = (Arc::new(AtomicU64::new(0)), Instant::now());
    let until = began + Duration::from_secs(seconds);
    let mut threads = Vec::new();
    for _ in 0..clients {
        let mut stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        let answered = answered.clone();
        threads.push(thread::spawn(move || {
            let mut request = [7; REQUEST_BYTES];
            while Instant::now() < until {
                stream.write_all(&request)?;
                stream.read_exact(&mut request)?;
                answered.fetch_add(1, Ordering::Relaxed);
            }
            Ok::<_, io::Error>(())
        }));
    }
    for thread in threads {
        thread.join().map_err(|_| io::Error::other("a client panicked"))??;
    }
    println!("{}", answered.load(Ordering::Relaxed) as f64 / began.elapsed().as_secs_f64());
    Ok(())
}

/// Prints the DNS lookups per second, and the 99.9th percentile latency in seconds.
fn names(name: &str, seconds: u64) -> io::Result<()> {
    let (mut took, began) = (Vec::new(), Instant::now());
    let socket = resolver()?;
    while began.elapsed() < Duration::from_secs(seconds) {
        let asked = Instant::now();
        resolve(&socket, name)?;
        took.push(asked.elapsed());
    }
    took.sort_unstable();
    let slowest = took[took.len() - 1 - took.len() / 1000];
    println!("{} {}", took.len() as f64 / began.elapsed().as_secs_f64(), slowest.as_secs_f64());
    Ok(())
}

/// Prints the Unix time, in nanoseconds, at which a connection to `name` first succeeds.
fn reach(name: &str) -> io::Result<()> {
    let socket = resolver()?;
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(15) {
        let reached = resolve(&socket, name).and_then(|address| {
            TcpStream::connect_timeout(&SocketAddr::new(address.into(), ECHO), Duration::from_secs(1))
        });
        if reached.is_ok() {
            println!("{}", now_ns());
            return Ok(());
        }
        thread::sleep(Duration::from_millis(2));
    }
    Err(io::Error::other("timed out"))
}

fn resolver() -> io::Result<UdpSocket> {
    let servers = std::fs::read_to_string("/etc/resolv.conf")?;
    let server = servers.lines().find_map(|line| line.strip_prefix("nameserver ")).ok_or(io::ErrorKind::NotFound)?;
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    socket.connect((server.trim(), 53))?;
    Ok(socket)
}

/// Resolves a name with one DNS A query. The response must have exactly one answer, so that its last four bytes are the
/// address.
fn resolve(socket: &UdpSocket, name: &str) -> io::Result<Ipv4Addr> {
    let mut question = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        question.push(label.len() as u8);
        question.extend(label.as_bytes());
    }
    question.extend([0, 0, 1, 0, 1]);
    socket.send(&question)?;
    let mut answer = [0; 512];
    let length = socket.recv(&mut answer)?;
    match (answer[7], &answer[..length]) {
        (1, [.., a, b, c, d]) => Ok(Ipv4Addr::new(*a, *b, *c, *d)),
        _ => Err(io::Error::other("no such host")),
    }
}
