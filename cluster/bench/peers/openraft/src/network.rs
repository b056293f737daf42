//! Length-prefixed postcard over TCP, with pipelined appends. A connection carries one kind of
//! request, which its first byte names.

use std::io;

use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{Stream, StreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, StreamAppendResult, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{BasicNode, RaftNetworkFactory, RaftNetworkV2};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use crate::{Raft, Types};

const VOTE: u8 = 0;
const APPEND: u8 = 1;
const APPEND_STREAM: u8 = 2;

type Reader = BufReader<OwnedReadHalf>;
type Reply<T> = Result<T, RPCError<Types>>;

/// An `AppendResult` is not serializable. This form lacks its conflict hint, which only speeds up
/// the repair of a diverged log.
fn to_wire(result: AppendResult<Types>) -> StreamAppendResult<Types> {
    result.map_err(Into::into)
}

fn from_wire(result: StreamAppendResult<Types>) -> AppendResult<Types> {
    result.map_err(Into::into)
}

fn split(socket: TcpStream) -> io::Result<(Reader, OwnedWriteHalf)> {
    socket.set_nodelay(true)?;
    let (reader, writer) = socket.into_split();
    Ok((BufReader::with_capacity(1 << 16, reader), writer))
}

async fn send(writer: &mut OwnedWriteHalf, message: impl Serialize) -> io::Result<()> {
    let mut frame = vec![0; 4];
    postcard::to_extend(&message, &mut frame).unwrap();
    let length = frame.len() as u32 - 4;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    writer.write_all(&frame).await
}

async fn receive<T: DeserializeOwned>(reader: &mut Reader) -> io::Result<T> {
    let mut body = vec![0; reader.read_u32().await? as usize];
    reader.read_exact(&mut body).await?;
    postcard::from_bytes(&body).map_err(io::Error::other)
}

fn messages<T: DeserializeOwned>(reader: Reader) -> impl Stream<Item = T> {
    stream::unfold(reader, |mut reader| async { Some((receive(&mut reader).await.ok()?, reader)) })
}

pub async fn serve(address: String, raft: Raft) {
    let listener = TcpListener::bind(address).await.unwrap();
    loop {
        tokio::spawn(serve_connection(listener.accept().await.unwrap().0, raft.clone()));
    }
}

async fn serve_connection(socket: TcpStream, raft: Raft) -> io::Result<()> {
    let (mut reader, mut writer) = split(socket)?;
    match reader.read_u8().await? {
        VOTE => return send(&mut writer, raft.vote(receive(&mut reader).await?).await.unwrap()).await,
        APPEND => {
            let reply = raft.append_entries(receive(&mut reader).await?).await.unwrap();
            return send(&mut writer, to_wire(reply)).await;
        }
        _ => {}
    }
    let mut replies = Box::pin(raft.stream_append(messages(reader)));
    while let Some(reply) = replies.next().await {
        send(&mut writer, to_wire(reply.unwrap())).await?;
    }
    Ok(())
}

pub struct Network;

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, _: u64, node: &BasicNode) -> Peer {
        Peer(node.addr.clone())
    }
}

pub struct Peer(String);

fn unreachable(error: io::Error) -> RPCError<Types> {
    Unreachable::new(&error).into()
}

impl Peer {
    async fn connect(&self, kind: u8) -> io::Result<(Reader, OwnedWriteHalf)> {
        let (reader, mut writer) = split(TcpStream::connect(&self.0).await?)?;
        writer.write_u8(kind).await?;
        Ok((reader, writer))
    }

    async fn call<T: DeserializeOwned>(&self, kind: u8, request: impl Serialize) -> io::Result<T> {
        let (mut reader, mut writer) = self.connect(kind).await?;
        send(&mut writer, request).await?;
        receive(&mut reader).await
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = u64;

    async fn vote(&mut self, request: VoteRequest<Types>, _: RPCOption) -> Reply<VoteResponse<Types>> {
        self.call(VOTE, request).await.map_err(unreachable)
    }

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Reply<AppendResult<Types>> {
        self.call(APPEND, request).await.map(from_wire).map_err(unreachable)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut requests: S,
        _: RPCOption,
    ) -> BoxFuture<'s, Reply<BoxStream<'s, Reply<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        Box::pin(async {
            let (reader, mut writer) = self.connect(APPEND_STREAM).await.map_err(unreachable)?;
            let mut sender = JoinSet::new();
            sender.spawn(async move {
                while let Some(request) = requests.next().await {
                    send(&mut writer, request).await?;
                }
                io::Result::Ok(())
            });
            let replies = messages(reader).map(move |reply| {
                let _owned = &sender; // openraft requires that dropping the stream stops the task
                Ok(from_wire(reply))
            });
            Ok(replies.boxed())
        })
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, u64>,
        _: impl Future<Output = ReplicationClosed>,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        panic!("a follower fell behind the retained log, so the run is not comparable")
    }
}
