//! `clusterctl init`, `join`, `token`, `node remove` and `upgrade`.

use crate::args::members::{MembersCommand, TokenCommand, UpgradeCommand};
use crate::args::Args;
use crate::commands::{done, odd};
use crate::{client, output};
use holon_api::members::{Enrolment, MembersRequest};
use holon_api::request::{Reply, Request};
use holon_api::{ApiError, Code, API_VERSION};
use serde_json::json;
use std::io::{self, IsTerminal};
use std::process::{Command, Stdio};

const HOLOND: &str = "/usr/sbin/holond";

pub(crate) fn run(args: &Args, command: &MembersCommand) -> Result<(), ApiError> {
    match command {
        MembersCommand::Init { addr, timescale, network, ttl } => {
            let (addr, timescale, network) = (*addr, *timescale, network.clone());
            enrol(&Enrolment::Init { addr, timescale, network })?;
            let note = ask(args, MembersRequest::AwaitMembership)?;
            let token = || ask(args, MembersRequest::CreateToken { ttl_ms: *ttl });
            let (first, second) = (token()?, token()?);
            let text = format!(
                "{note}\nRun one of these as root on each of the next two machines:\n\n    \
                 clusterctl join {first}\n    clusterctl join {second}\n\n\
                 A token works once and expires. `clusterctl token create` makes another.\n\
                 Keep it secret until it is used: a node has root's rights on all others.\n"
            );
            print_tokens(args, &[first, second], text)
        }
        MembersCommand::Join { token, witness, addr } => {
            let token = if token == "-" { read_token()? } else { token.clone() };
            enrol(&Enrolment::Join { addr: *addr, token, witness: *witness })?;
            perform(args, MembersRequest::AwaitMembership)
        }
        MembersCommand::Token(TokenCommand::Create { ttl }) => {
            let token = ask(args, MembersRequest::CreateToken { ttl_ms: *ttl })?;
            let text = format!("{token}\n");
            print_tokens(args, &[token], text)
        }
        MembersCommand::Upgrade(UpgradeCommand::Finish) => {
            perform(args, MembersRequest::FinishUpgrade)
        }
    }
}

pub(crate) fn remove(args: &Args, node: &str) -> Result<(), ApiError> {
    perform(args, MembersRequest::Remove { node: node.into() })
}

fn perform(args: &Args, request: MembersRequest) -> Result<(), ApiError> {
    done(args, Reply::Done { note: ask(args, request)? })
}

fn ask(args: &Args, request: MembersRequest) -> Result<String, ApiError> {
    match client::ask_with_progress(args, &Request::Members(request))? {
        Reply::Done { note } => Ok(note),
        other => Err(odd(&other)),
    }
}

fn print_tokens(args: &Args, tokens: &[String], text: String) -> Result<(), ApiError> {
    let value = json!({ "apiVersion": API_VERSION, "kind": "Tokens", "tokens": tokens });
    output::outcome(args, &value, |_| text)
}

fn read_token() -> Result<String, ApiError> {
    if io::stdin().is_terminal() {
        output::note("Paste the token, and press Enter:");
    }
    let line = io::stdin().lines().next().transpose();
    line.map(Option::unwrap_or_default)
        .map_err(|error| ApiError::new(Code::Usage, "cannot read the token", error))
}

/// There is no daemon to ask yet, so this runs its program, which prints its progress to stderr.
fn enrol(enrolment: &Enrolment) -> Result<(), ApiError> {
    let call = || -> io::Result<Result<(), ApiError>> {
        let mut command = Command::new(HOLOND);
        let mut child =
            command.arg("enrol").stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        if let Some(stdin) = child.stdin.take() {
            serde_json::to_writer(stdin, enrolment)?;
        }
        Ok(serde_json::from_slice(&child.wait_with_output()?.stdout)?)
    };
    call().map_err(|error| {
        ApiError::new(Code::NotReady, format!("cannot run {HOLOND}"), error)
            .fix("install the same version of the packages holond and clusterctl")
    })?
}
