//! A WebSocket service with a message type of its own. A price is encoded once, and the same frame goes to every
//! subscriber. `cargo run -p straightway-codec --example prices`
use std::collections::HashMap;
use std::error::Error;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use straightway_codec::ws::{
    FrameReader, Incoming, Limits, Opcode, Role, accept_key, put_head, tokens,
};
use straightway_codec::{
    Agreed, Encoder, Encoding, FallbackManager, Header, OptimizerMode, SerializationOptimizer,
    Stamp, TypeRegistry, WireType, rkyv,
};

#[derive(
    Debug, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize, serde::Serialize, serde::Deserialize,
)]
#[rkyv(crate = straightway_codec::rkyv)]
struct Price {
    item: String,
    cents: u32,
}

impl WireType for Price {
    const NAME: &'static str = "price";
    const VERSION: u16 = 1;

    fn example() -> Self {
        Self { item: "an item".into(), cents: 1 }
    }
}

const SUBPROTOCOL: &str = "prices.v1.rkyv";

fn main() -> Result<(), Box<dyn Error>> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    std::thread::scope(|scope| {
        let readers =
            [1, 2].map(|_| scope.spawn(move || subscribe(address).map_err(|e| e.to_string())));
        publish(&listener, readers.len(), &Price { item: "tea".into(), cents: 320 })?;
        for reader in readers {
            println!("{}", reader.join().map_err(|_| "a subscriber panicked")??);
        }
        Ok(())
    })
}

/// Waits for subscribers, and sends a price to all of them.
fn publish(listener: &TcpListener, count: usize, price: &Price) -> Result<(), Box<dyn Error>> {
    let protocol = Agreed { subprotocol: Some(SUBPROTOCOL), encoding: Encoding::Rkyv, zstd: false };
    let known = FallbackManager::with_subprotocols([protocol]);
    let subscribers = listener.incoming().take(count).map(|stream| accept(stream?, &known));
    let subscribers = subscribers.collect::<Result<Vec<_>, _>>()?;

    let encoder = Encoder::new(Arc::new(SerializationOptimizer::new(OptimizerMode::On)), 1 << 20)?;
    let mut message = encoder.encode(Stamp::default(), price)?;
    put_head(&mut message, Opcode::Binary)?;
    for mut subscriber in subscribers {
        subscriber.write_all(&message)?;
    }
    Ok(())
}

/// Answers the request that begins a WebSocket connection.
fn accept(mut stream: TcpStream, known: &FallbackManager) -> Result<TcpStream, Box<dyn Error>> {
    let mut fields = HashMap::new();
    let mut lines = BufReader::new((&stream).take(16 << 10)).lines();
    while let Some(line) = lines.next().transpose()?.filter(|line| !line.is_empty()) {
        if let Some((name, value)) = line.split_once(": ") {
            fields.insert(name.to_ascii_lowercase(), value.to_owned());
        }
    }
    let field = |name| fields.get(name).map_or("", String::as_str);
    let agreed = known.negotiate(tokens(field("sec-websocket-protocol")));
    let protocol = agreed.and_then(|agreed| agreed.subprotocol).ok_or("no common subprotocol")?;
    let accept = accept_key(field("sec-websocket-key"));
    write!(
        stream,
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {accept}\r\nSec-WebSocket-Protocol: {protocol}\r\n\r\n"
    )?;
    Ok(stream)
}

/// Connects, and reads the first price where it arrived.
fn subscribe(address: SocketAddr) -> Result<String, Box<dyn Error>> {
    let mut stream = TcpStream::connect(address)?;
    write!(
        stream,
        "GET / HTTP/1.1\r\nHost: {address}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\
         Sec-WebSocket-Protocol: {SUBPROTOCOL}\r\n\r\n"
    )?;
    let mut stream = BufReader::new(stream);
    while stream.read_line(&mut String::new())? > 2 {}

    let mut types = TypeRegistry::builder();
    types.register_type::<Price>()?;
    let types = types.build();
    let limits = Limits { max_message: 1 << 20, max_fragments: 16 };
    let mut reader = FrameReader::new(Role::Client, limits, false);
    let mut input = [0; 4096];
    loop {
        let len = stream.read(&mut input)?;
        if len == 0 {
            return Err("the service has closed the connection".into());
        }
        let mut at = 0;
        while at < len {
            let (taken, incoming) = reader.read(&mut input[at..len])?;
            at += taken;
            if let Some(Incoming::Binary(message)) = incoming {
                let (header, payload) = Header::parse(message)?;
                let price = types.check(&header, payload)?.view::<Price>()?;
                return Ok(format!("{}: {} cents", price.item, price.cents));
            }
        }
    }
}
