//! Names of earlier releases.

use std::time::Duration;

use bytes::Bytes;
use tls::Client;
use types::MemberId;

use crate::{FetchError, FrameDecoder, FrameEncoder, FullResponse, MemberList, Response, Transport};

#[deprecated(note = "use `FullResponse`")]
pub type Answer = FullResponse;
#[deprecated(note = "use `MemberList`")]
pub type Census = MemberList;

#[deprecated(note = "use `get_url`")]
pub async fn ask(
    url: &str,
    path: &str,
    tls: Option<&Client>,
    time_max: Duration,
) -> Result<FullResponse, FetchError> {
    crate::get_url(url, path, tls, time_max).await
}

#[deprecated(note = "use `get_members`")]
pub async fn census(url: &str, tls: Option<&Client>, time_max: Duration) -> Result<MemberList, FetchError> {
    crate::get_members(url, tls, time_max).await
}

#[deprecated(note = "use `FrameError`")]
pub use crate::FrameError as Corrupt;
#[deprecated(note = "use `FrameEncoder`")]
pub type Packer = FrameEncoder;
#[deprecated(note = "use `FrameDecoder`")]
pub type Unpacker = FrameDecoder;
#[deprecated(note = "use `Channel`")]
pub use crate::Channel as Lane;
#[deprecated(note = "use `InquiryFuture`")]
pub type Inquired = crate::InquiryFuture;
#[deprecated(note = "use `HandshakeError`")]
pub use crate::HandshakeError as Refusal;

#[doc(hidden)]
impl FrameDecoder {
    #[deprecated(note = "use `has_partial_frame`")]
    pub fn is_amid_frame(&self) -> bool {
        self.has_partial_frame()
    }
}

#[doc(hidden)]
impl FrameEncoder {
    #[deprecated(note = "use `chunks`")]
    pub fn pieces(&mut self) -> impl Iterator<Item = Bytes> {
        self.chunks()
    }
}

#[doc(hidden)]
impl Response {
    #[deprecated(note = "use `next_chunk`")]
    pub async fn piece(&mut self) -> Result<Option<Bytes>, FetchError> {
        self.next_chunk().await
    }

    #[deprecated(note = "use `read_to_end`")]
    pub async fn whole(self, bytes_max: usize) -> Result<Bytes, FetchError> {
        self.read_to_end(bytes_max).await
    }
}

#[doc(hidden)]
impl Transport {
    #[deprecated(note = "use `query_peer`")]
    pub async fn inquire(&self, peer: MemberId, inquiry: Bytes) -> Result<Bytes, FetchError> {
        self.query_peer(peer, inquiry).await
    }

    #[deprecated(note = "use `wait_stopped`")]
    pub async fn stopped(&self) {
        self.wait_stopped().await;
    }
}
