//! A client that sends any command and keeps the packets of the response, which no driver does.

use crate::sql::Account;
use anyhow::{Context, Result, bail, ensure};
use mysql_common::{
    constants::{CapabilityFlags as Flags, Command, StatusFlags as Status},
    io::ParseBuf,
    packets::{AuthPlugin, HandshakePacket},
};
use std::{fmt, io, time::Duration};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, BufReader},
    net::TcpStream,
    time::timeout,
};

const RESPOND_WITHIN: Duration = Duration::from_secs(30);
const UTF8MB4: u8 = 45;
const ALWAYS: Flags = Flags::CLIENT_LONG_PASSWORD
    .union(Flags::CLIENT_CONNECT_WITH_DB)
    .union(Flags::CLIENT_LOCAL_FILES)
    .union(Flags::CLIENT_PROTOCOL_41)
    .union(Flags::CLIENT_TRANSACTIONS)
    .union(Flags::CLIENT_SECURE_CONNECTION)
    .union(Flags::CLIENT_MULTI_STATEMENTS)
    .union(Flags::CLIENT_MULTI_RESULTS)
    .union(Flags::CLIENT_PS_MULTI_RESULTS);
/// The flags that depend on the optimizer's statistics and on the machine's load.
const UNSTABLE: Status = Status::SERVER_STATUS_NO_GOOD_INDEX_USED
    .union(Status::SERVER_STATUS_NO_INDEX_USED)
    .union(Status::SERVER_QUERY_WAS_SLOW);

/// The packets of a response, without the numbers that differ between any two sessions.
#[derive(Debug, Default)]
pub struct Response {
    pub exact: Vec<Vec<u8>>,
    /// The same without the reports of the server's state trackers, which it may deliver with a later response.
    pub portable: Vec<Vec<u8>>,
    /// The command is no statement, so MySQL repeats the previous one's number of warnings.
    repeats_warnings: bool,
}

impl Response {
    fn push(&mut self, payload: &[u8]) {
        let is_error = payload.first() == Some(&0xff);
        let kept =
            payload.iter().enumerate().filter(|(at, byte)| !(is_error && *at > 8 && byte.is_ascii_digit()));
        let kept: Vec<u8> = kept.map(|(_, byte)| *byte).collect();
        self.exact.push(kept.clone());
        self.portable.push(kept);
    }

    /// Records an OK or EOF packet, and returns its status.
    fn push_end(&mut self, payload: &[u8]) -> Status {
        let mut rest = ParseBuf(&payload[1..]);
        let (rows, id, status, warnings) = match *payload {
            [_, _, _, low, high] => (0, 0, u16::from_le_bytes([low, high]), rest.eat_u32_le() as u16),
            _ => (rest.eat_lenenc_int(), rest.eat_lenenc_int(), rest.eat_u16_le(), rest.eat_u16_le()),
        };
        let (status, info) =
            (Status::from_bits_retain(status), rest.checked_eat_lenenc_str().unwrap_or_default());
        let describe = |ignored, warnings| {
            let (flags, info) = (status.difference(UNSTABLE | ignored).bits(), info.escape_ascii());
            format!("end: {rows} rows, id {}, status {flags:#x}, {warnings} warnings {info}", id != 0)
                .into_bytes()
        };
        self.exact.push([&describe(Status::empty(), warnings), rest.0].concat());
        self.portable.push(describe(
            Status::SERVER_SESSION_STATE_CHANGED,
            if self.repeats_warnings { 0 } else { warnings },
        ));
        status
    }
}

impl fmt::Display for Response {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.exact
            .iter()
            .take(12)
            .try_for_each(|packet| write!(f, "[{}]", packet[..packet.len().min(200)].escape_ascii()))
    }
}

pub struct Connection {
    stream: BufReader<TcpStream>,
    sequence: u8,
    flags: Flags,
    account: Account,
    plugin: Vec<u8>,
    nonce: Vec<u8>,
    statements: Vec<Prepared>,
}

#[derive(Clone, Copy, Default)]
struct Prepared {
    id: u32,
    parameters: usize,
    has_sent_types: bool,
    /// MariaDB overwrites the types of output parameters, so they must be sent each time.
    is_call: bool,
    /// MySQL 9.7 sends a malformed result if a statement runs without a cursor after it has had one.
    uses_cursor: bool,
    has_long_data: bool,
}

impl Connection {
    pub async fn open(port: u16, account: Account, schema: &str, capabilities: u32) -> Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        let flags = Flags::from_bits_retain(capabilities) | ALWAYS;
        let (sequence, plugin, nonce, statements) = Default::default();
        let mut this =
            Self { stream: BufReader::new(stream), sequence, flags, account, plugin, nonce, statements };
        let payload = this.read().await?;
        let greeting: HandshakePacket<'_> = ParseBuf(&payload).parse(())?;
        (this.plugin, this.nonce) =
            (greeting.auth_plugin_name_ref().unwrap_or_default().into(), greeting.nonce());
        let flags = flags.bits().to_le_bytes();
        this.log_in(&[&flags[..], &[0, 0, 0, 1, UTF8MB4], &[0; 23]].concat(), schema, &[]).await?;
        Ok(this)
    }

    pub async fn quit(mut self) {
        let _ = self.send(Command::COM_QUIT as u8, &[]).await;
    }

    async fn log_in(&mut self, start: &[u8], schema: &str, collation: &[u8]) -> Result<Vec<u8>> {
        let (user, proof) = (self.account.user.as_bytes(), self.proof()?);
        let login = [
            start,
            user,
            &[0, proof.len() as u8],
            &proof,
            schema.as_bytes(),
            &[0],
            collation,
            &self.plugin,
            &[0],
        ];
        self.write(&login.concat()).await?;
        loop {
            match &self.read().await?[..] {
                ok @ [0, ..] => return Ok(ok.into()),
                [1, 3] => {}
                [0xfe, request @ ..] => {
                    let mut request = ParseBuf(request);
                    (self.plugin, self.nonce) = (request.eat_null_str().into(), request.eat(20).into());
                    self.write(&self.proof()?).await?;
                }
                other => bail!("the login failed: {}", other.escape_ascii()),
            }
        }
    }

    fn proof(&self) -> Result<Vec<u8>> {
        let proof =
            AuthPlugin::from_bytes(&self.plugin).gen_data(Some(self.account.password), &self.nonce[..20]);
        Ok(proof.context("an unknown plugin")?.to_vec())
    }

    async fn read(&mut self) -> Result<Vec<u8>> {
        let header = timeout(RESPOND_WITHIN, self.stream.read_u32_le()).await.context("no response")??;
        let mut payload = vec![0; (header & 0xff_ffff) as usize];
        self.stream.read_exact(&mut payload).await?;
        ensure!(
            (header >> 24) as u8 == self.sequence,
            "a packet is out of order: {}",
            payload.escape_ascii()
        );
        self.sequence = self.sequence.wrapping_add(1);
        Ok(payload)
    }

    async fn write(&mut self, payload: &[u8]) -> Result<()> {
        let packet = [&payload.len().to_le_bytes()[..3], &[self.sequence], payload].concat();
        self.sequence = self.sequence.wrapping_add(1);
        Ok(self.stream.write_all(&packet).await?)
    }

    async fn send(&mut self, code: u8, body: &[u8]) -> Result<()> {
        self.sequence = 0;
        self.write(&[&[code], body].concat()).await
    }

    /// Runs a command of `sessions.txt`. Returns `None` if the connection is closed.
    pub async fn run(&mut self, command: &str) -> Result<Option<Response>> {
        let repeats_warnings =
            ["!ping", "!use", "!option", "!reset-statement"].iter().any(|it| command.starts_with(it));
        let mut response = Response { repeats_warnings, ..Response::default() };
        match self.dispatch(command, &mut response).await {
            Err(error) if error.is::<io::Error>() => Ok(None),
            other => other.map(|()| Some(response)),
        }
    }

    async fn dispatch(&mut self, command: &str, out: &mut Response) -> Result<()> {
        let (name, argument) = command.split_once(' ').unwrap_or((command, ""));
        let (code, body): (u8, Vec<u8>) = match name {
            "!idle" => {
                tokio::time::sleep(Duration::from_millis(argument.parse()?)).await;
                return Ok(());
            }
            "!prepare" => return self.prepare(argument, out).await,
            "!execute" | "!cursor" | "!fetch" | "!long-data" | "!reset-statement" | "!close" => {
                return self.use_statement(name, argument.parse().unwrap_or(0), out).await;
            }
            "!change-user" => {
                (self.sequence, self.statements) = (0, Vec::new());
                let (schema, collation) = argument.split_once(' ').context("no collation")?;
                out.push_end(
                    &self.log_in(&[Command::COM_CHANGE_USER as u8], schema, &[collation.parse()?, 0]).await?,
                );
                return Ok(());
            }
            "!fields" => {
                self.send(Command::COM_FIELD_LIST as u8, &[argument.as_bytes(), &[0]].concat()).await?;
                return self.read_rows(out).await.map(drop);
            }
            "!ping" => (Command::COM_PING as u8, Vec::new()),
            "!reset" => (Command::COM_RESET_CONNECTION as u8, Vec::new()),
            "!use" => (Command::COM_INIT_DB as u8, argument.into()),
            "!option" => (Command::COM_SET_OPTION as u8, vec![argument.parse()?, 0]),
            "!command" => (argument.parse()?, Vec::new()),
            _ => (Command::COM_QUERY as u8, command.replace("$long", &" ".repeat(300_000)).into()),
        };
        self.send(code, &body).await?;
        self.read_results(false, out).await
    }

    async fn prepare(&mut self, text: &str, out: &mut Response) -> Result<()> {
        self.send(Command::COM_STMT_PREPARE as u8, text.as_bytes()).await?;
        let first = self.read().await?;
        out.push(&first[if first[0] == 0 { 5 } else { 0 }..]);
        let [0, rest @ ..] = &first[..] else { return Ok(()) };
        let mut rest = ParseBuf(rest);
        let (id, columns, parameters) = (rest.eat_u32_le(), rest.eat_u16_le(), rest.eat_u16_le());
        self.statements.push(Prepared {
            id,
            parameters: parameters.into(),
            is_call: text.starts_with("CALL"),
            ..Prepared::default()
        });
        for count in [parameters, columns].into_iter().filter(|count| *count > 0) {
            self.read_definitions(count.into(), out).await?;
        }
        Ok(())
    }

    /// Sends a command for the statement that was prepared `age` statements ago, or for one that does not exist.
    async fn use_statement(&mut self, name: &str, age: usize, out: &mut Response) -> Result<()> {
        let mut unknown = Prepared { id: 1 << 30, ..Prepared::default() };
        let statement = self.statements.iter_mut().rev().nth(age).unwrap_or(&mut unknown);
        statement.uses_cursor |= name == "!cursor";
        let (Prepared { parameters, has_sent_types, has_long_data, uses_cursor, .. }, mut body) =
            (*statement, statement.id.to_le_bytes().to_vec());
        match name {
            "!close" => return self.send(Command::COM_STMT_CLOSE as u8, &body).await,
            "!long-data" if parameters == 0 => return Ok(()),
            "!long-data" => {
                statement.has_long_data = true;
                return self
                    .send(Command::COM_STMT_SEND_LONG_DATA as u8, &[&body[..], b"\0\x003"].concat())
                    .await;
            }
            "!fetch" => {
                self.send(Command::COM_STMT_FETCH as u8, &[&body[..], &[2, 0, 0, 0]].concat()).await?;
                return self.read_rows(out).await.map(drop);
            }
            "!reset-statement" => {
                statement.has_long_data = false;
                self.send(Command::COM_STMT_RESET as u8, &body).await?;
            }
            _ => {
                (statement.has_sent_types, statement.has_long_data) = (!statement.is_call, false);
                body.extend([u8::from(uses_cursor), 1, 0, 0, 0]);
                if parameters > 0 {
                    body.extend([0, u8::from(!has_sent_types)]);
                    body.extend([0xfe, 0].repeat(if has_sent_types { 0 } else { parameters }));
                    body.extend(b"\x017".repeat(parameters - usize::from(has_long_data)));
                }
                self.send(Command::COM_STMT_EXECUTE as u8, &body).await?;
            }
        }
        self.read_results(uses_cursor, out).await
    }

    async fn read_results(&mut self, wants_cursor: bool, out: &mut Response) -> Result<()> {
        let mut status = Status::SERVER_MORE_RESULTS_EXISTS;
        while status.contains(Status::SERVER_MORE_RESULTS_EXISTS) {
            let first = self.read().await?;
            match first[0] {
                0 | 0xfe => status = out.push_end(&first),
                0xff => {
                    out.push(&first);
                    break;
                }
                0xfb => {
                    self.write(b"5\n6\n").await?;
                    self.write(&[]).await?;
                }
                columns => {
                    status = self.read_definitions(columns.into(), out).await?;
                    let kind =
                        status & (Status::SERVER_STATUS_CURSOR_EXISTS | Status::SERVER_MORE_RESULTS_EXISTS);
                    if !wants_cursor || kind != Status::SERVER_STATUS_CURSOR_EXISTS {
                        // MySQL does not announce the OK packet that follows output parameters.
                        let end = self.read_rows(out).await?;
                        status = if status.contains(Status::SERVER_PS_OUT_PARAMS) { status } else { end };
                    }
                }
            }
        }
        Ok(())
    }

    async fn read_definitions(&mut self, count: usize, out: &mut Response) -> Result<Status> {
        for _ in 0..count {
            out.push(&self.read().await?);
        }
        if self.flags.contains(Flags::CLIENT_DEPRECATE_EOF) {
            Ok(Status::empty())
        } else {
            self.read_rows(out).await
        }
    }

    async fn read_rows(&mut self, out: &mut Response) -> Result<Status> {
        loop {
            let packet = self.read().await?;
            if packet[0] == 0xfe {
                return Ok(out.push_end(&packet));
            }
            out.push(&packet);
            if packet[0] == 0xff {
                return Ok(Status::empty());
            }
        }
    }
}
