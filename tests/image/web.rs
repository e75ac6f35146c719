//! The program in the test image, compiled offline into a static binary. By default, or when given flags, it is a web
//! server. Usage: `web [serve [PORT]]`, `web ask NAME [PORT [TIMES]]`, `web poll NAME`, `web find NAME`, `web sleep`,
//! `web say TEXT…`, `web fail CODE`, `web cat`, `web lines N`, `web look PATH…`, `web look-and-sleep PATH…`. It also
//! handles `/bin/sh -c 'web …'`, which is enough for health checks, and stands in for the `wget` and `pg_isready`
//! commands of the example stacks.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

unsafe extern "C" {
    safe fn signal(number: i32, handler: usize) -> usize;
    safe fn _exit(code: i32) -> !;
}

const SIGINT: i32 = 2;
const SIGTERM: i32 = 15;

extern "C" fn leave(_: i32) {
    _exit(0);
}

fn main() {
    // PID 1 of a container has no default signal handlers. Without explicit handlers, every stop would take the full
    // grace period.
    for number in [SIGINT, SIGTERM] {
        signal(number, leave as extern "C" fn(i32) as usize);
    }
    let mut args: Vec<String> = std::env::args().skip(1).collect();
    if let [flag, line] = args.as_slice()
        && flag == "-c"
    {
        args = shell_command(line);
    }
    let rest = args.get(1..).unwrap_or_default();
    match args.first().map(String::as_str) {
        None | Some("serve") => serve(rest.first().map_or("80", String::as_str)),
        // Ignore flags, so that this image can replace another server's image.
        Some(flag) if flag.starts_with('-') => serve("80"),
        Some("ask") => ask(rest),
        // Send requests until one fails.
        Some("poll") => loop {
            ask(rest);
            std::thread::sleep(Duration::from_millis(50));
        },
        Some("find") => find(rest.first().map_or("localhost", String::as_str)),
        Some("sleep") => sleep(),
        Some("say") => println!("{}", rest.join(" ")),
        Some("fail") => {
            eprintln!("failing as asked");
            std::process::exit(rest.first().and_then(|code| code.parse().ok()).unwrap_or(1));
        }
        Some("cat") => cat(),
        Some("lines") => {
            for line in 1..=rest.first().and_then(|count| count.parse().ok()).unwrap_or(1) {
                println!("line {line}");
            }
            sleep();
        }
        Some("look") => look(rest),
        Some("look-and-sleep") => {
            look(rest);
            sleep();
        }
        Some(other) => {
            eprintln!("unknown verb {other}");
            std::process::exit(127);
        }
    }
}

/// Converts a shell command line to this program's arguments.
fn shell_command(line: &str) -> Vec<String> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let args = match words.as_slice() {
        ["wget", .., url] => vec!["ask", url.split('/').nth(2).unwrap_or_default()],
        ["pg_isready", ..] => vec!["ask", "127.0.0.1"],
        _ => words.iter().skip(1).copied().collect(),
    };
    args.into_iter().map(String::from).collect()
}

fn sleep() {
    loop {
        std::thread::park();
    }
}

fn cat() {
    let mut bytes = Vec::new();
    let _ = std::io::stdin().read_to_end(&mut bytes);
    let _ = std::io::stdout().write_all(&bytes);
}

/// The size in bytes up to which a file's content is printed. For larger files, only the size is printed.
const PRINTED_MAX: usize = 1000;

/// Prints one line per file: path, owner, mode, file system and content. Exits if a file cannot be read.
fn look(paths: &[String]) {
    for path in paths {
        let read = std::fs::metadata(path).and_then(|meta| Ok((meta, std::fs::read_to_string(path)?)));
        match read {
            Ok((meta, text)) => {
                let mode = meta.mode() & 0o7777;
                let text = if text.len() > PRINTED_MAX { format!("({} bytes)", text.len()) } else { text };
                println!("{path} {}:{} {mode:o} {} {}", meta.uid(), meta.gid(), file_system(path), text.trim_end());
            }
            Err(error) => {
                eprintln!("{path}: {error}");
                std::process::exit(1);
            }
        }
    }
}

/// Returns the file system type of a path. The longest mount point that contains the path determines the type. On a
/// tie, the last mount wins.
fn file_system(path: &str) -> String {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let mut found = (0, String::new());
    for line in mounts.lines() {
        let (Some(point), Some((_, rest))) = (line.split(' ').nth(4), line.split_once(" - ")) else { continue };
        let is_in =
            path.strip_prefix(point).is_some_and(|rest| point == "/" || rest.is_empty() || rest.starts_with('/'));
        if is_in && point.len() >= found.0 {
            found = (point.len(), rest.split(' ').next().unwrap_or_default().to_string());
        }
    }
    found.1
}

fn serve(port: &str) {
    let listener = match TcpListener::bind(format!("0.0.0.0:{port}")) {
        Ok(listener) => listener,
        Err(error) => {
            eprintln!("cannot listen on port {port}: {error}");
            std::process::exit(1);
        }
    };
    println!("web {} listens on port {port}", version());
    for stream in listener.incoming().flatten() {
        std::thread::spawn(move || answer(stream));
    }
}

/// Sends requests to a host by name, and prints the responses.
fn ask(args: &[String]) {
    let number = |place: usize, default| args.get(place).and_then(|text| text.parse().ok()).unwrap_or(default);
    let (name, port, times) = (args.first().map_or("localhost", String::as_str), number(1, 80), number(2, 1));
    for _ in 0..times {
        match resolve(name).and_then(|address| fetch(SocketAddr::new(address.into(), port))) {
            Ok(answer) => print!("{answer}"),
            Err(error) => {
                eprintln!("{name}: {error}");
                std::process::exit(1);
            }
        }
    }
}

/// Prints the address that a name resolves to.
fn find(name: &str) {
    match resolve(name) {
        Ok(address) => println!("{address}"),
        Err(error) => {
            eprintln!("{name}: {error}");
            std::process::exit(1);
        }
    }
}

fn fetch(address: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, Duration::from_secs(3))?;
    write!(stream, "GET / HTTP/1.1\r\nHost: web\r\nConnection: close\r\n\r\n")?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    Ok(answer.split_once("\r\n\r\n").map(|(_, body)| body.to_owned()).unwrap_or_default())
}

/// Returns the first address of a name. Sends the DNS query itself, because in a static binary the C library's resolver
/// needs files that this image lacks.
fn resolve(name: &str) -> io::Result<Ipv4Addr> {
    if let Ok(address) = name.parse() {
        return Ok(address);
    }
    let servers = std::fs::read_to_string("/etc/resolv.conf")?;
    let server = servers.lines().find_map(|line| line.strip_prefix("nameserver ")).ok_or(io::ErrorKind::NotFound)?;
    // One A query, with recursion desired.
    let mut question = vec![0, 7, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    for label in name.split('.') {
        question.push(label.len() as u8);
        question.extend(label.as_bytes());
    }
    question.extend([0, 0, 1, 0, 1]);
    let socket = UdpSocket::bind("0.0.0.0:0")?;
    socket.set_read_timeout(Some(Duration::from_secs(5)))?;
    // As in glibc, there are two attempts, and each fails immediately if the port is closed.
    socket.connect((server.trim(), 53))?;
    let mut answer = [0; 512];
    let mut attempt = || socket.send(&question).and_then(|_| socket.recv(&mut answer));
    let length = attempt().or_else(|_| attempt());
    let length = length.map_err(|error| io::Error::new(error.kind(), format!("DNS lookup: {error}")))?;
    // The records follow the question, and each starts with a name. An A record has four bytes of data.
    let mut rest = after_name(answer[..length].get(question.len()..).unwrap_or_default());
    while let [_, kind, _, _, _, _, _, _, high, low, data @ ..] = rest {
        let length = usize::from(*high) << 8 | usize::from(*low);
        match data {
            [a, b, c, d, ..] if *kind == 1 && length == 4 => return Ok(Ipv4Addr::new(*a, *b, *c, *d)),
            _ => rest = after_name(data.get(length..).unwrap_or_default()),
        }
    }
    Err(io::Error::other("no such host"))
}

/// Skips a DNS name, which is a sequence of labels or a two-byte compression pointer.
fn after_name(mut rest: &[u8]) -> &[u8] {
    loop {
        match rest {
            [] => return rest,
            [0, after @ ..] | [0xc0..=0xff, _, after @ ..] => return after,
            [length, after @ ..] => rest = after.get(usize::from(*length)..).unwrap_or_default(),
        }
    }
}

fn version() -> String {
    std::env::var("VERSION").unwrap_or_else(|_| "?".into())
}

fn setting(variable: &str) -> Option<u64> {
    std::env::var(variable).ok()?.parse().ok()
}

/// Responds after `DELAY_MS` milliseconds. With `FAIL_EVERY=N`, every Nth response has the status 500.
fn answer(mut stream: TcpStream) {
    static REQUESTS: AtomicU64 = AtomicU64::new(1);
    let Ok(copy) = stream.try_clone() else { return };
    let mut head = BufReader::new(copy).lines().map_while(Result::ok);
    let request = head.next().unwrap_or_default();
    while head.next().is_some_and(|line| !line.is_empty()) {}
    println!("{request}");
    let name = std::fs::read_to_string("/etc/hostname").unwrap_or_default();
    let body = match stream.peer_addr() {
        Ok(client) if request.contains(" /client ") => format!("{}\n", client.ip()),
        _ => format!("web {} in {}\n", version(), name.trim()),
    };
    std::thread::sleep(Duration::from_millis(setting("DELAY_MS").unwrap_or(0)));
    let fails = setting("FAIL_EVERY").is_some_and(|n| REQUESTS.fetch_add(1, Ordering::Relaxed).is_multiple_of(n));
    let status = if fails { "500 Internal Server Error" } else { "200 OK" };
    let _ = write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len());
}
