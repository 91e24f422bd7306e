//! The standard gRPC reflection service, which describes the available services and their messages.

use prost::Message as _;
use prost_reflect::FileDescriptor;
use proto::reflection as pb;
use proto::reflection::server_reflection_request::MessageRequest as Question;
use proto::reflection::server_reflection_response::MessageResponse as Answer;

use api::Code;

use crate::descriptors::POOL;
use crate::status::RpcError;
use crate::stream::StreamCall;

/// Answers the requests of a stream in order.
pub(crate) async fn serve(mut call: StreamCall) -> Result<(), RpcError> {
    while let Some(request) = call.requests.next::<pb::ServerReflectionRequest>().await? {
        let answer = handle_request(&request);
        call.responses.write(&pb::ServerReflectionResponse {
            valid_host: request.host.clone(),
            original_request: Some(request),
            message_response: Some(answer),
        })?;
        call.responses.flush().await;
    }
    Ok(())
}

fn handle_request(request: &pb::ServerReflectionRequest) -> Answer {
    let files = match &request.message_request {
        Some(Question::FileByFilename(name)) => POOL.get_file_by_name(name),
        Some(Question::FileContainingSymbol(name)) => file_containing_symbol(name),
        Some(Question::FileContainingExtension(_)) => None,
        Some(Question::AllExtensionNumbersOfType(name)) => match POOL.get_message_by_name(name) {
            Some(_) => {
                return Answer::AllExtensionNumbersResponse(pb::ExtensionNumberResponse {
                    base_type_name: name.clone(),
                    extension_number: Vec::new(),
                });
            }
            None => None,
        },
        Some(Question::ListServices(_)) => return list_services(),
        None => return error_response(Code::InvalidArgument, "the request is empty"),
    };
    match files {
        Some(file) => Answer::FileDescriptorResponse(descriptor_with_imports(&file)),
        None => error_response(Code::NotFound, "unknown file or symbol"),
    }
}

fn list_services() -> Answer {
    let mut service: Vec<pb::ServiceResponse> =
        POOL.services().map(|service| pb::ServiceResponse { name: service.full_name().to_owned() }).collect();
    service.sort_by(|one, other| one.name.cmp(&other.name));
    Answer::ListServicesResponse(pb::ListServiceResponse { service })
}

/// The file that defines a service or its method, a message or its field, or an enumeration or its value.
fn file_containing_symbol(name: &str) -> Option<FileDescriptor> {
    let whole = |name: &str| {
        POOL.get_service_by_name(name)
            .map(|service| service.parent_file())
            .or_else(|| POOL.get_message_by_name(name).map(|message| message.parent_file()))
            .or_else(|| POOL.get_enum_by_name(name).map(|kind| kind.parent_file()))
    };
    whole(name).or_else(|| whole(name.rsplit_once('.')?.0))
}

/// A file and all of its imports, so that the client does not have to request them one by one.
fn descriptor_with_imports(file: &FileDescriptor) -> pb::FileDescriptorResponse {
    let mut files = vec![file.clone()];
    let mut at = 0;
    while let Some(file) = files.get(at).cloned() {
        at += 1;
        for import in file.dependencies() {
            if !files.contains(&import) {
                files.push(import);
            }
        }
    }
    let encoded = files.iter().map(|file| file.file_descriptor_proto().encode_to_vec().into());
    pb::FileDescriptorResponse { file_descriptor_proto: encoded.collect() }
}

fn error_response(code: Code, text: &str) -> Answer {
    Answer::ErrorResponse(pb::ErrorResponse { error_code: code as i32, error_message: text.to_owned() })
}
