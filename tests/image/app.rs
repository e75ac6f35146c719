//! The application that `cargo xtask explore` deploys: a web server that keeps rows in `/data`, compiled offline into a
//! static binary. `app health` is its health check, and `app say TEXT` prints a line. As `/bin/sh`, it succeeds.
//! `app once` is a one-off command, which prints the responses to `/sent` and `/` and the number of rows.
//!
//! The variable `BEHAVIOR` has any of the words `slow`, `stubborn`, `odd`, `broken` and `job`. The tests of
//! `swarmlite deploy` also use `worker` (does not listen), `large` (needs 64 MiB), `strict` (needs `API_KEY`) and
//! `records` (adds its release as a row at each start), and the variables `LISTEN` (an address), `LOAD_SECONDS` and
//! `DATABASE` (a server that must respond at the start).
//!
//! | Path | Response |
//! |---|---|
//! | `/` | The variables `SERVICE` and `RELEASE`, and the revisions of the secret and of the config, or `-` |
//! | `/rows`, `/add/ROW` | All rows, after it has added one |
//! | `/sent` | The file that the variable `SENT` names |
//! | `/ask/NAME` | The response of the server `NAME` to `/` |
//! | `/crash`, `/hang` | Nothing. It then exits with 3, or never responds again |

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

unsafe extern "C" {
    safe fn signal(number: i32, handler: usize) -> usize;
    safe fn _exit(code: i32) -> !;
}

const SIGHUP: i32 = 1;
const SIGTERM: i32 = 15;
const SIG_IGN: usize = 1;
const ROWS: &str = "/data/rows";
const TIMEOUT: Duration = Duration::from_secs(2);

static HANGS: AtomicBool = AtomicBool::new(false);

extern "C" fn leave(_: i32) {
    _exit(0);
}

fn main() -> io::Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.first().map(String::as_str) {
        Some("health") => ask("127.0.0.1").map(drop),
        Some("say") => writeln!(io::stdout(), "{}", args[1..].join(" ")),
        Some("once") => once(),
        Some(_) => Ok(()),
        None => run(),
    }
}

fn run() -> io::Result<()> {
    signal(SIGHUP, SIG_IGN);
    signal(SIGTERM, if behaves("stubborn") { SIG_IGN } else { leave as extern "C" fn(i32) as usize });
    print("started");
    if behaves("slow") {
        std::thread::sleep(Duration::from_secs(2));
    }
    load()?;
    if behaves("broken") {
        crash();
    }
    if behaves("job") {
        return Ok(());
    }
    while behaves("worker") {
        std::thread::park();
    }
    for stream in TcpListener::bind(std::env::var("LISTEN").unwrap_or("0.0.0.0:80".into()))?.incoming().flatten() {
        std::thread::spawn(move || answer(stream));
    }
    Ok(())
}

fn load() -> io::Result<()> {
    if behaves("strict") && variable("API_KEY").is_empty() {
        print("the application needs API_KEY");
        crash();
    }
    if behaves("large") {
        std::hint::black_box(vec![1_u8; 64 << 20]);
    }
    std::thread::sleep(Duration::from_secs(variable("LOAD_SECONDS").parse().unwrap_or(0)));
    if behaves("records") {
        add(&variable("RELEASE"))?;
    }
    std::env::var("DATABASE").map_or(Ok(()), |name| ask(&name).map(drop))
}

/// Takes a second, so that other steps can happen meanwhile.
fn once() -> io::Result<()> {
    std::thread::sleep(Duration::from_secs(1));
    writeln!(io::stdout(), "{}{}\nrows: {}", sent()?, identity(), rows()?.lines().count())
}

fn sent() -> io::Result<String> {
    std::env::var("SENT").map_or(Ok(String::new()), std::fs::read_to_string)
}

fn variable(name: &str) -> String {
    std::env::var(name).unwrap_or_default()
}

fn behaves(word: &str) -> bool {
    variable("BEHAVIOR").split(' ').any(|found| found == word)
}

/// Prints a line. Odd output adds a long line, binary data, and a color code without a final newline.
fn print(line: &str) {
    let mut output = format!("{line}\n").into_bytes();
    if behaves("odd") {
        output.extend("é".repeat(20_000).bytes());
        output.extend(b"\n\n\x00\x01\xff\xfe\r50%\r100%\n\x1b[31mred\n\x1b[0m");
    }
    let _ = io::stdout().write_all(&output).and_then(|()| io::stdout().flush());
}

fn crash() -> ! {
    print("fatal error");
    _exit(3)
}

/// Returns the text after the last hyphen, so that a response never has the value of a secret.
fn revision(value: Option<String>) -> String {
    value.and_then(|value| Some(value.trim().rsplit_once('-')?.1.to_owned())).unwrap_or("-".into())
}

fn identity() -> String {
    let secret = std::fs::read_to_string("/run/secrets/key").ok().or(std::env::var("KEY").ok());
    let config = std::fs::read_to_string("/page").ok();
    format!("{} {} {} {}", variable("SERVICE"), variable("RELEASE"), revision(secret), revision(config))
}

fn ask(name: &str) -> io::Result<String> {
    let address = (name, 80).to_socket_addrs()?.next().ok_or(io::ErrorKind::NotFound)?;
    let mut stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.write_all(b"GET / HTTP/1.1\r\nHost: app\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?.1.to_owned())
}

fn rows() -> io::Result<String> {
    match std::fs::read_to_string(ROWS) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        rows => rows,
    }
}

fn add(row: &str) -> io::Result<String> {
    File::options().create(true).append(true).open(ROWS)?.write_all(format!("{row}\n").as_bytes())?;
    rows()
}

fn answer(mut stream: TcpStream) -> io::Result<()> {
    let mut head = BufReader::new(stream.try_clone()?).lines().map_while(Result::ok);
    let request = head.next().unwrap_or_default();
    while head.next().is_some_and(|line| !line.is_empty()) {}
    while HANGS.load(Ordering::Relaxed) {
        std::thread::park();
    }
    let path: Vec<&str> = request.split(' ').nth(1).unwrap_or_default().split('/').skip(1).collect();
    let body = match path[..] {
        ["rows"] => rows(),
        ["sent"] => sent(),
        ["add", row] => add(row),
        ["ask", name] => ask(name),
        ["crash" | "hang"] => Ok(String::new()),
        _ => Ok(identity()),
    };
    let (status, body) = body.map_or_else(|error| (format!("500 {error}"), String::new()), |body| ("200 OK".into(), body));
    let response = format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len());
    stream.write_all(response.as_bytes())?;
    match path[..] {
        ["crash"] => crash(),
        ["hang"] => HANGS.store(true, Ordering::Relaxed),
        _ => {}
    }
    Ok(())
}
