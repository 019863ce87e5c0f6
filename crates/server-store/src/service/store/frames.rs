//! Decoding of `BatchCommands` streams, frame by frame.
//!
//! Clients limit the number of commands in a frame, not its size: 128 puts of several megabytes
//! each are one frame. A frame within the size limit of a request is read completely before its
//! commands start. A larger one is read command by command, and each large write starts as soon as
//! it has arrived. Request ids are the last field of a frame, so the responses to these early
//! commands are held back until its end.
//!
//! Hundreds of streams with megabytes each would still fill the memory, so memory is reserved for
//! every large frame or command before it is read.
//!
//! ```text
//!               ┌ budget left ──────────────────────────────▶ read
//!  its size ────┤                   ┌ freed in time ────────▶ read
//!               └ exhausted ────────┤
//!                 waits, if few do  └ not freed ────────────▶ large commands are refused as busy
//! ```
//!
//! Commands keep that memory until they are answered, so a burst of writes waits here instead of
//! being refused by the executor. The wait is limited, because small commands queue behind it.
//!
//! A waiting stream occupies its flow-control window, so the number of waiting streams is limited
//! as well. Beyond it large commands are refused at once, and their bytes are discarded as they
//! arrive. The small commands of the same frame are served.
//!
//! Commands with many fields take far more memory once they are decoded. A frame with such commands
//! counts by that estimate until they are answered.
//!
//! The size of a compressed frame is known only at its end, so it is read command by command too.

use std::sync::{Arc, LazyLock};

use bytes::{BufMut, Bytes, BytesMut};
use futures_util::stream::{BoxStream, StreamExt, try_unfold};
use kiva_base::RegionError;
use kiva_base::clock::with_timeout;
use kiva_kv::{Error, Refusal};
use kiva_proto::MethodInfo;
use kiva_proto::codec::{FIELD_SIZE_MIN, FIELDS_MAX, Malformed, MessageFields};
use kiva_proto::shape::{FIELD_MEMORY, MessageShape};
use kiva_proto::tikvpb::BatchCommandsRequest;
use kiva_proto::tikvpb::batch_commands_request::Request as Command;
use kiva_proto::tikvpb::batch_commands_request::request::Cmd;
use kiva_server_rpc::decompression::MessageContent;
use kiva_server_rpc::grpc_message::BodyReader;
use kiva_server_rpc::limits::{
    COUNTED_BUFFER_SIZE_MIN, INSPECTED_MESSAGE_SIZE_MIN, LARGE_MESSAGE_SIZE_MIN, REQUEST_SIZE_MAX,
    STREAM_WINDOW,
};
use kiva_server_rpc::memory::call::exhausted;
use kiva_server_rpc::memory::connection::{ConnectionMemory, QueuedBytes, RequestPart};
use prost::{Message, decode_length_delimiter, encode_length_delimiter};
use tonic::Status;
use tonic::body::Body;

use super::BATCH_COMMANDS;
use crate::limits::{BUDGET_WAIT_MAX, COMMANDS_MAX};

/// Keys of the fields of a frame: a command, a single id, and packed ids.
const COMMAND: usize = 1 << 3 | LENGTH;
const ID: usize = 2 << 3 | NUMBER;
const IDS: usize = 2 << 3 | LENGTH;

/// Wire types: a varint, and a length-delimited value.
const NUMBER: usize = 0;
const LENGTH: usize = 2;

/// Fields from which commands count by their decoded size: 32 KiB.
const MANY_FIELDS: usize = INSPECTED_MESSAGE_SIZE_MIN / FIELD_SIZE_MIN;

/// Memory that stays reserved until the last clone is dropped.
pub(super) type Reservation = Arc<dyn Send + Sync>;

/// Memory budget for incoming requests.
pub(super) trait Budget: Send + Sync + 'static {
    /// True when no memory is left.
    fn is_exhausted(&self) -> bool;
    /// Reserves memory for a frame or a command, or for their decoded fields.
    fn reserve(
        &self,
        part: RequestPart,
        size: usize,
    ) -> impl Future<Output = Result<Reservation, RegionError>> + Send;
    /// Reserves memory for what has been decoded of an unfinished frame.
    fn reserve_partial(&self, size: usize) -> Result<Reservation, RegionError>;
}

/// Decoded commands that may start.
pub(super) enum ReadCommands {
    Frame(CommandFrame),
    /// Command of an incomplete frame, with its position there.
    Early(u64, Box<Command>, CommandMemory),
}

/// Memory of decoded commands.
#[derive(Default)]
pub(super) struct CommandMemory {
    /// Reserved until the commands have started, and by writes and long reads until their answer.
    pub(super) reserved: Vec<Reservation>,
    /// Set if they have many fields, which the executor does not count. The reservations then last
    /// until the commands are answered.
    pub(super) has_many_fields: bool,
}

/// Commands of a complete frame, without those that were [`ReadCommands::Early`].
#[derive(Default)]
pub(super) struct CommandFrame {
    pub(super) commands: BatchCommandsRequest,
    pub(super) memory: CommandMemory,
    /// Skipped commands, with their ids. Each has its kind and no content.
    pub(super) refused: Vec<(u64, Command, Error)>,
    /// Ids by position, if there were early commands.
    pub(super) ids: Arc<[u64]>,
}

/// Reads a stream until it ends or is malformed.
pub(super) fn frames(
    body: Body,
    is_gzip: bool,
    budget: impl Budget,
) -> BoxStream<'static, Result<ReadCommands, Status>> {
    let reader =
        FrameReader { body: BodyReader::new(axum::body::Body::new(body)), is_gzip, partial: None };
    try_unfold((reader, budget), async |(mut reader, budget)| {
        let arrived = reader.next(&budget).await?;
        Ok(arrived.map(|arrived| (arrived, (reader, budget))))
    })
    .boxed()
}

struct FrameReader {
    body: BodyReader,
    /// Set if the stream declares gzip.
    is_gzip: bool,
    /// Frame that is being read command by command.
    partial: Option<PartialFrame>,
}

/// Result of the first read of a frame.
enum FrameStart {
    /// The frame has been read completely.
    Whole(CommandFrame),
    /// The frame is too large, is compressed or has no memory: it is read command by command.
    Streamed(PartialFrame),
}

/// Frame that is being read command by command.
#[derive(Default)]
struct PartialFrame {
    content: MessageContent,
    /// Number of commands so far.
    command_count: usize,
    ids: Vec<u64>,
    /// Commands that start at the end of the frame, by position, and the total number of their
    /// fields.
    deferred: Vec<(usize, Command)>,
    fields: FieldCounts,
    /// Reservations of the large ones among these, and the total size of the small ones.
    reserved: Vec<Reservation>,
    size: usize,
    refused: Vec<(usize, Command, Error)>,
    /// Refusal of an earlier command. Later ones do not wait while the budget is exhausted.
    busy: Option<RegionError>,
    has_early: bool,
    /// Reservations for the decoded commands and ids, and their total size.
    decoded: Vec<Reservation>,
    decoded_size: usize,
}

/// Fields of the commands of a frame.
#[derive(Clone, Copy, Default)]
struct FieldCounts {
    all: usize,
    /// Fields of the commands that are large enough to have many.
    inspected: usize,
}

impl FieldCounts {
    fn add(&mut self, command_size: usize, fields: usize) {
        self.all += fields;
        if command_size >= INSPECTED_MESSAGE_SIZE_MIN {
            self.inspected += fields;
        }
    }
}

impl FrameReader {
    async fn next(&mut self, budget: &impl Budget) -> Result<Option<ReadCommands>, Status> {
        let mut partial = match self.partial.take() {
            Some(partial) => partial,
            None if !self.body.has_more().await? => return Ok(None),
            None => match self.begin(budget).await? {
                FrameStart::Whole(frame) => return Ok(Some(ReadCommands::Frame(frame))),
                FrameStart::Streamed(partial) => partial,
            },
        };
        while partial.content.has_more(&mut self.body).await? {
            if let Some((command, reserved)) = self.field(&mut partial, budget).await? {
                let position = partial.command_count as u64 - 1;
                partial.has_early = true;
                self.partial = Some(partial);
                return Ok(Some(ReadCommands::Early(position, Box::new(command), reserved)));
            }
        }
        let reserved = std::mem::take(&mut partial.reserved);
        let memory = reserve_decoded(budget, reserved, partial.fields.inspected).await;
        Ok(Some(ReadCommands::Frame(partial.finish()?.with_memory(memory))))
    }

    /// Starts the next frame: reads it completely, or returns it to be read command by command.
    async fn begin(&mut self, budget: &impl Budget) -> Result<FrameStart, Status> {
        let (is_compressed, size) = self.body.header().await?;
        if is_compressed && !self.is_gzip {
            return Err(Status::unimplemented("only gzip compression is supported"));
        }
        let mut partial = PartialFrame {
            content: MessageContent::new(size, is_compressed),
            ..Default::default()
        };
        if is_compressed || size > REQUEST_SIZE_MAX {
            return Ok(FrameStart::Streamed(partial));
        }
        let mut reserved = Vec::new();
        if size >= LARGE_MESSAGE_SIZE_MIN {
            match budget.reserve(RequestPart::Message, size).await {
                Ok(bytes) => reserved.push(bytes),
                Err(busy) => {
                    partial.busy = Some(busy);
                    return Ok(FrameStart::Streamed(partial));
                }
            }
        }
        let message = self.read(&mut partial, size).await?;
        let memory = reserve_decoded(budget, reserved, check(&message)?.inspected).await;
        let commands = BatchCommandsRequest::decode(message).map_err(malformed)?;
        Ok(FrameStart::Whole(CommandFrame { commands, ..Default::default() }.with_memory(memory)))
    }

    /// Reads the next field. Returns a command that may start early.
    async fn field(
        &mut self,
        partial: &mut PartialFrame,
        budget: &impl Budget,
    ) -> Result<Option<(Command, CommandMemory)>, Status> {
        let key = self.number(partial).await?.0;
        let (mut value, _) = self.number(partial).await?;
        if key != COMMAND && key != ID {
            // Fields that are skipped count too, or a compressed frame could have any number.
            let skipped = if key & 7 == LENGTH { value } else { 0 };
            partial.fields.all += 1 + skipped / (REQUEST_SIZE_MAX / FIELDS_MAX);
            partial.check(budget)?;
        }
        match key {
            COMMAND => return self.command(partial, value, budget).await,
            ID => partial.ids.push(value as u64),
            IDS => {
                while value > 0 {
                    let (id, size) = self.number(partial).await?;
                    value = value.checked_sub(size).ok_or_else(|| malformed("truncated id"))?;
                    partial.ids.push(id as u64);
                    partial.check(budget)?;
                }
            }
            _ if key & 7 == NUMBER => {}
            _ if key & 7 == LENGTH => self.skip(partial, value).await?,
            _ => return Err(malformed("unknown wire type")),
        }
        partial.check(budget)?;
        Ok(None)
    }

    /// Reads a command, or skips it if no memory can be reserved.
    async fn command(
        &mut self,
        partial: &mut PartialFrame,
        size: usize,
        budget: &impl Budget,
    ) -> Result<Option<(Command, CommandMemory)>, Status> {
        let position = partial.command_count;
        partial.command_count += 1;
        let mut reserved = None;
        if partial.size + size > LARGE_MESSAGE_SIZE_MIN {
            match partial.reserve(budget, size).await {
                Ok(bytes) => reserved = Some(bytes),
                Err(error) => {
                    let command = self.kind(partial, size).await?;
                    partial.refused.push((position, command, error));
                    partial.check(budget)?;
                    return Ok(None);
                }
            }
        }
        let message = self.read(partial, size).await?;
        let fields = fields(&message)?;
        check_counts(partial.command_count, fields)?;
        let command = Command::decode(message.clone()).map_err(malformed)?;
        if let Some(reserved) = reserved {
            if command.cmd.as_ref().is_some_and(carries_values) {
                match reserve_decoded(budget, vec![reserved], fields).await {
                    Ok(memory) => return Ok(Some((command, memory))),
                    Err(busy) => {
                        let kind = decode_length_delimiter(message).map_err(malformed)?;
                        partial.refused.push((position, empty_command(kind)?, busy.into()));
                        return partial.check(budget).map(|()| None);
                    }
                }
            }
            partial.reserved.push(reserved);
        } else {
            partial.size += size;
        }
        partial.deferred.push((position, command));
        partial.fields.add(size, fields);
        partial.check(budget)?;
        Ok(None)
    }

    /// Skips the content of a command and returns its kind.
    async fn kind(&mut self, partial: &mut PartialFrame, size: usize) -> Result<Command, Status> {
        let (kind, read) = self.number(partial).await?;
        let left = size.checked_sub(read).ok_or_else(|| malformed("truncated command"))?;
        self.skip(partial, left).await?;
        empty_command(kind)
    }

    /// Reads `size` bytes into a buffer of exactly that size.
    async fn read(&mut self, partial: &mut PartialFrame, size: usize) -> Result<Bytes, Status> {
        let mut read = BytesMut::with_capacity(size);
        while read.len() < size {
            read.put(partial.content.read_chunk(size - read.len(), &mut self.body).await?);
        }
        Ok(read.freeze())
    }

    async fn skip(&mut self, partial: &mut PartialFrame, mut size: usize) -> Result<(), Status> {
        while size > 0 {
            size -= partial.content.read_chunk(size, &mut self.body).await?.len();
        }
        Ok(())
    }

    /// Reads a varint. Returns its value and its length.
    async fn number(&mut self, partial: &mut PartialFrame) -> Result<(usize, usize), Status> {
        let mut number = 0;
        for (shift, size) in (0..usize::BITS).step_by(7).zip(1..) {
            let byte = partial.content.read_chunk(1, &mut self.body).await?[0];
            number |= usize::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok((number, size));
            }
        }
        Err(malformed("varint is too long"))
    }
}

impl PartialFrame {
    /// Reserves memory for a command.
    async fn reserve(&mut self, budget: &impl Budget, size: usize) -> Result<Reservation, Error> {
        if size > REQUEST_SIZE_MAX {
            return Err(Refusal::CommandTooLarge { size, limit: REQUEST_SIZE_MAX }.into());
        }
        if let Some(busy) = self.busy.take_if(|_| budget.is_exhausted()) {
            self.busy = Some(busy.clone());
            return Err(busy.into());
        }
        let reserved = budget.reserve(RequestPart::Message, size).await;
        self.busy = reserved.as_ref().err().cloned();
        Ok(reserved?)
    }

    /// Checks the limits on the state that is held until the end of the frame, and counts it.
    fn check(&mut self, budget: &impl Budget) -> Result<(), Status> {
        check_counts(self.command_count.max(self.ids.len()), self.fields.all)?;
        let size = size_of_val(&self.deferred[..])
            + size_of_val(&self.refused[..])
            + size_of_val(&self.ids[..])
            + self.fields.all * FIELD_MEMORY;
        let added = size - self.decoded_size;
        if added >= COUNTED_BUFFER_SIZE_MIN {
            self.decoded.push(budget.reserve_partial(added).map_err(|busy| exhausted(&busy))?);
            self.decoded_size = size;
        }
        Ok(())
    }

    /// Returns the commands that have not started, with their ids.
    fn finish(self) -> Result<CommandFrame, Status> {
        if self.ids.len() < self.command_count {
            return Err(malformed("fewer ids than commands"));
        }
        let ids = self.ids;
        let (request_ids, requests) =
            self.deferred.into_iter().map(|(position, command)| (ids[position], command)).unzip();
        let refused = self.refused.into_iter();
        Ok(CommandFrame {
            commands: BatchCommandsRequest { request_ids, requests },
            memory: CommandMemory::default(),
            refused: refused
                .map(|(position, command, why)| (ids[position], command, why))
                .collect(),
            ids: if self.has_early { ids.into() } else { Arc::default() },
        })
    }
}

impl CommandFrame {
    /// Adds the memory of the commands. Without it, those that may have many fields are refused.
    fn with_memory(mut self, memory: Result<CommandMemory, RegionError>) -> Self {
        let busy = match memory {
            Ok(memory) => return Self { memory, ..self },
            Err(busy) => busy,
        };
        let BatchCommandsRequest { request_ids, requests } = std::mem::take(&mut self.commands);
        for (id, command) in request_ids.into_iter().zip(requests) {
            if command.encoded_len() >= INSPECTED_MESSAGE_SIZE_MIN {
                self.refused.push((id, command, busy.clone().into()));
            } else {
                self.commands.request_ids.push(id);
                self.commands.requests.push(command);
            }
        }
        self
    }
}

/// Adds a reservation for the decoded size of commands, if they have many fields.
async fn reserve_decoded(
    budget: &impl Budget,
    mut reserved: Vec<Reservation>,
    fields: usize,
) -> Result<CommandMemory, RegionError> {
    let has_many_fields = fields >= MANY_FIELDS;
    if has_many_fields {
        reserved.push(budget.reserve(RequestPart::Fields, fields * FIELD_MEMORY).await?);
    }
    Ok(CommandMemory { reserved, has_many_fields })
}

/// Returns a command without content from the key of its field.
fn empty_command(kind: usize) -> Result<Command, Status> {
    let mut command = BytesMut::new();
    for number in [kind, 0] {
        encode_length_delimiter(number, &mut command).expect("the buffer grows");
    }
    Command::decode(command).map_err(malformed)
}

/// True for writes with values. Their responses are small.
pub(super) fn carries_values(command: &Cmd) -> bool {
    matches!(
        command,
        Cmd::Prewrite(_)
            | Cmd::Flush(_)
            | Cmd::AtomicCommit(_)
            | Cmd::RawPut(_)
            | Cmd::RawBatchPut(_)
    )
}

/// Counts the fields of a frame, and refuses it if they would take too much memory once decoded.
fn check(frame: &[u8]) -> Result<FieldCounts, Status> {
    let mut counts = FieldCounts::default();
    if frame.len() < INSPECTED_MESSAGE_SIZE_MIN {
        return Ok(counts);
    }
    let may_exceed = frame.len() > FIELDS_MAX * FIELD_SIZE_MIN;
    let mut commands = 0;
    for field in MessageFields::of(frame) {
        let (number, command) = field.map_err(malformed_field)?;
        if number == COMMAND >> 3 {
            commands += 1;
            if may_exceed || command.len() >= INSPECTED_MESSAGE_SIZE_MIN {
                counts.add(command.len(), fields(command)?);
            }
            check_counts(commands, counts.all)?;
        }
    }
    Ok(counts)
}

/// Counts the fields of a command.
fn fields(command: &[u8]) -> Result<usize, Status> {
    static SHAPE: LazyLock<MessageShape> = LazyLock::new(|| {
        let frame = MethodInfo::of(BATCH_COMMANDS).map(|method| method.request);
        frame.and_then(|frame| frame.nested(COMMAND as u64 >> 3)).expect("a frame has commands")
    });
    SHAPE.count(command).map_err(malformed_field)
}

fn check_counts(commands: usize, fields: usize) -> Result<(), Status> {
    if commands <= COMMANDS_MAX && fields <= FIELDS_MAX {
        return Ok(());
    }
    Err(Status::out_of_range(format!(
        "a frame has more than {COMMANDS_MAX} commands, or they have more than {FIELDS_MAX} \
         fields: send fewer at a time"
    )))
}

impl Budget for Arc<ConnectionMemory> {
    fn is_exhausted(&self) -> bool {
        self.try_reserve(RequestPart::Message, LARGE_MESSAGE_SIZE_MIN).is_none()
    }

    async fn reserve(&self, part: RequestPart, size: usize) -> Result<Reservation, RegionError> {
        // Saves the timer.
        if let Some(held) = self.try_reserve(part, size) {
            return Ok(Arc::new(held));
        }
        let queued = QueuedBytes { received: 0, window: STREAM_WINDOW as usize };
        let in_line = ConnectionMemory::reserve(self, part, size, queued);
        let Some(held) = with_timeout(self.clock(), BUDGET_WAIT_MAX, in_line).await else {
            let seconds = BUDGET_WAIT_MAX.as_secs();
            return Err(self.refuse(format!("a command has waited {seconds} s for memory")));
        };
        Ok(Arc::new(held?))
    }

    fn reserve_partial(&self, size: usize) -> Result<Reservation, RegionError> {
        Ok(Arc::new(self.reserve_buffer(size)?))
    }
}

fn malformed_field(_: Malformed) -> Status {
    malformed("truncated field, or unknown wire type")
}

fn malformed(reason: impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("a frame of commands is malformed: {reason}"))
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use kiva_proto::kvrpcpb::{CommitRequest, RawGetRequest, RawPutRequest};

    use super::*;
    use kiva_server_rpc::grpc_message::header;

    /// Budget for a limited number of reservations.
    #[derive(Default)]
    struct LimitedBudget(AtomicUsize);

    impl Budget for LimitedBudget {
        fn is_exhausted(&self) -> bool {
            self.0.load(Ordering::Relaxed) == 0
        }

        async fn reserve(&self, _: RequestPart, _: usize) -> Result<Reservation, RegionError> {
            if self.is_exhausted() {
                return Err(RegionError::ServerIsBusy { reason: "full".into() });
            }
            self.0.fetch_sub(1, Ordering::Relaxed);
            Ok(Arc::new(()))
        }

        fn reserve_partial(&self, _: usize) -> Result<Reservation, RegionError> {
            Ok(Arc::new(()))
        }
    }

    /// Reads a stream that arrives in chunks of this size. Returns early commands by position, and
    /// complete frames.
    async fn read(
        stream: &[u8],
        chunk: usize,
        reservations: usize,
    ) -> Result<(Vec<(u64, Command)>, Vec<CommandFrame>), Status> {
        let chunks: Vec<_> = stream.chunks(chunk).map(Bytes::copy_from_slice).collect();
        let chunks = futures_util::stream::iter(chunks).map(Ok::<_, Status>);
        let body = Body::new(axum::body::Body::from_stream(chunks));
        let mut arrived = frames(body, true, LimitedBudget(reservations.into()));
        let mut early = Vec::new();
        let mut whole = Vec::new();
        while let Some(next) = arrived.next().await {
            match next? {
                ReadCommands::Early(position, command, _) => early.push((position, *command)),
                ReadCommands::Frame(frame) => whole.push(frame),
            }
        }
        Ok((early, whole))
    }

    fn put(size: usize) -> Cmd {
        Cmd::RawPut(RawPutRequest { value: vec![7; size].into(), ..Default::default() })
    }

    fn frame(commands: impl IntoIterator<Item = Cmd>) -> BatchCommandsRequest {
        let requests: Vec<_> = commands.into_iter().map(|cmd| Command { cmd: Some(cmd) }).collect();
        BatchCommandsRequest { request_ids: (1_000..).take(requests.len()).collect(), requests }
    }

    fn sent(frame: &BatchCommandsRequest) -> Vec<u8> {
        let message = frame.encode_to_vec();
        [&header(message.len())[..], &message].concat()
    }

    #[tokio::test]
    async fn without_memory_small_commands_are_read_and_large_ones_skipped() {
        let commit = Cmd::Commit(CommitRequest { start_version: 5, ..Default::default() });
        let sent_commands =
            [put(100_000), commit.clone(), put(10_000), put(10_000), commit.clone()];
        for chunk in [1, 7, 4_096, 1 << 20] {
            let (early, frames) =
                read(&sent(&frame(sent_commands.clone())), chunk, 0).await.unwrap();
            assert!(early.is_empty());
            let [CommandFrame { commands, refused, .. }] = &frames[..] else { panic!("one frame") };
            assert_eq!(commands.request_ids, [1_001, 1_002, 1_004]);
            let deferred = frame([commit.clone(), put(10_000), commit.clone()]).requests;
            assert_eq!(commands.requests, deferred);
            let refused: Vec<_> = refused.iter().map(|(id, command, _)| (*id, command)).collect();
            let kind = Command { cmd: Some(put(0)) };
            assert_eq!(refused, [(1_000, &kind), (1_003, &kind)]);
        }
    }

    /// Only the command above the size limit and the one without a reservation are refused.
    #[tokio::test]
    async fn large_frames_are_read_command_by_command() {
        let get = Cmd::RawGet(RawGetRequest { key: vec![1; 20_000].into(), ..Default::default() });
        let half = REQUEST_SIZE_MAX / 2;
        let sent_commands =
            [put(1), put(half), get.clone(), put(REQUEST_SIZE_MAX), put(half), put(20_000), put(2)];
        // The last command gets no reservation.
        let (early, frames) = read(&sent(&frame(sent_commands)), 1 << 16, 3).await.unwrap();
        let early: Vec<_> =
            early.iter().map(|(at, command)| (*at, command.encoded_len())).collect();
        assert_eq!(early, [(1, half + 10), (4, half + 10)]);
        let [CommandFrame { commands, refused, ids, .. }] = &frames[..] else {
            panic!("one frame")
        };
        assert_eq!(ids[..], [1_000, 1_001, 1_002, 1_003, 1_004, 1_005, 1_006]);
        assert_eq!(commands.request_ids, [1_000, 1_002, 1_006]);
        assert_eq!(commands.requests, frame([put(1), get, put(2)]).requests);
        let refused: Vec<_> = refused.iter().map(|(id, _, why)| (*id, why.to_string())).collect();
        let limit = "a command of 16777226 bytes is above the limit of 16777216 bytes: send less";
        assert!(refused[0].0 == 1_003 && refused[0].1.starts_with(limit), "{refused:?}");
        assert_eq!(refused[1..], [(1_005, "server is busy: full".to_owned())]);
    }

    #[tokio::test]
    async fn any_input_yields_frames_or_an_error() {
        let whole = sent(&frame([put(20_000), put(3)]));
        let ends = (1..30).chain(whole.len() - 20..whole.len());
        for at in ends {
            for reservations in [0, 9] {
                assert!(read(&whole[..at], 4_096, reservations).await.is_err(), "cut at {at}");
            }
            for byte in 0..=u8::MAX {
                let mut changed = whole.clone();
                changed[at] = byte;
                // The result does not matter, only that reading ends.
                let _ = read(&changed, 4_096, 0).await;
            }
        }
    }

    #[tokio::test]
    async fn commands_with_many_fields_need_memory_however_short_they_are() {
        let keys = vec![Bytes::new(); 2 * MANY_FIELDS];
        let commit = Cmd::Commit(CommitRequest { keys, ..Default::default() });
        let sent = sent(&frame([commit, put(1)]));
        let (_, frames) = read(&sent, 1 << 20, 1).await.unwrap();
        assert!(frames[0].memory.has_many_fields && frames[0].refused.is_empty());
        let (_, frames) = read(&sent, 1 << 20, 0).await.unwrap();
        let refused: Vec<_> = frames[0].refused.iter().map(|(id, ..)| *id).collect();
        assert_eq!((refused, &frames[0].commands.request_ids[..]), (vec![1_000], &[1_001][..]));
    }

    #[tokio::test]
    async fn unknown_fields_count_although_they_are_skipped() {
        let numbers = [15 << 3, 0].repeat(FIELDS_MAX + 1);
        let mut long = vec![15 << 3 | LENGTH as u8];
        encode_length_delimiter(REQUEST_SIZE_MAX, &mut long).unwrap();
        for fields in [numbers, long] {
            let sent = [&header(2 * REQUEST_SIZE_MAX)[..], &fields].concat();
            let error = read(&sent, 1 << 20, 9).await.err().expect("too many");
            assert_eq!(error.code(), tonic::Code::OutOfRange, "{error}");
        }
    }

    #[tokio::test]
    async fn as_many_commands_as_clients_may_send_are_read() {
        let full = frame((0..COMMANDS_MAX).map(|_| put(0)));
        let more = frame((0..=COMMANDS_MAX).map(|_| put(0)));
        for reservations in [0, 9] {
            assert!(read(&sent(&full), 1 << 20, reservations).await.is_ok());
            let error = read(&sent(&more), 1 << 20, reservations).await.err().expect("too many");
            assert_eq!(error.code(), tonic::Code::OutOfRange);
        }
    }
}
