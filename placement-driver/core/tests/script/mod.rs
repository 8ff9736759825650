//! The golden-script runner, with commands for faults and administration, requests, and output.

mod actions;
mod output;
mod requests;

use crate::harness::{Harness, Response, Slot};
use goldenscript::{ArgumentConsumer, Command, Context};
use std::error::Error;
use yadkv_placement_core::key_text;

type Output = Result<String, Box<dyn Error>>;

#[derive(Default)]
pub(crate) struct Script {
    rig: Option<Harness>,
    last_timestamp: (i64, i64),
    later: Vec<(String, Slot<Response>)>,
}

impl goldenscript::Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Output {
        let mut args = command.consume_args();
        if command.name == "cluster" {
            let members = args.take_key("members").unwrap_or("3").parse()?;
            let mut harness = Harness::new(members, args.take_key("seed").unwrap_or("1").parse()?);
            if let Some(stores) = args.take_key("bootstrap.stores") {
                harness.config.bootstrap.stores = stores.parse()?;
            }
            if let Some(boundaries) = args.take_key("bootstrap.borders") {
                let boundaries = boundaries.split(',').map(key_text::parse);
                harness.config.bootstrap.borders = boundaries.collect::<Result<_, _>>()?;
            }
            if let Some(entries) = args.take_key("log.keep_entries") {
                harness.config.log.keep_entries = entries.parse()?;
            }
            if let Some(bytes) = args.take_key("log.chunk_bytes") {
                harness.config.log.chunk_bytes = bytes.parse()?;
            }
            let ids = |list: Option<&str>| -> Result<Vec<u64>, std::num::ParseIntError> {
                list.map_or(Ok(Vec::new()), |list| {
                    list.split(',').map(str::parse).collect()
                })
            };
            let absent = ids(args.take_key("absent"))?;
            args.reject_next()?;
            harness.config.validate()?;
            for id in harness.ids().into_iter().filter(|id| !absent.contains(id)) {
                harness.start(id)?;
            }
            self.rig = Some(harness);
            return Ok(String::new());
        }
        let output = match command.name.as_str() {
            "leader" | "run" | "kill" | "leave" | "start" | "partition" | "heal" | "clock"
            | "pause" | "lose-directory" | "restore-directory" | "unreachable" => {
                self.host(&command.name, &mut args)?
            }
            _ => self.call(command, context, &mut args)?,
        };
        args.reject_next()?;
        Ok(output)
    }
}

impl Script {
    fn rig(&mut self) -> &mut Harness {
        self.rig.as_mut().expect("the script starts with `cluster`")
    }

    fn call(
        &mut self,
        command: &Command,
        context: &Context,
        args: &mut ArgumentConsumer<'_>,
    ) -> Output {
        match command.name.as_str() {
            "status" => return Ok(self.status()),
            "compare-states" => return self.compare_states(),
            "logs" => return Ok(self.logs()),
            "incarnations" => return Ok(self.incarnations()),
            "responses" => return Ok(self.responses()),
            "membership" => return Ok(self.membership()),
            _ => {}
        }
        let target = match &context.prefix {
            Some(prefix) => prefix.trim_start_matches("pd").parse()?,
            None => self.rig().await_leader(),
        };
        match command.name.as_str() {
            "overview" => return self.overview(target),
            "operators" => return self.operators(target),
            "configure" => return self.configure(target, args),
            "admin" => return self.admin(target, args),
            "pause-balancing" => return self.pause_balancing(target, args),
            "join" => {
                let address = args.next_pos().ok_or("an address")?.to_owned();
                let incarnation = args.take_key("incarnation").unwrap_or("900").parse()?;
                let absent = args.take_key("absent").is_some();
                let harness = self.rig();
                return Ok(match harness.join(target, &address, incarnation) {
                    Ok(id) if absent => format!("pd{id} admitted, not started"),
                    Ok(id) => {
                        harness.start(id)?;
                        format!("pd{id} joins")
                    }
                    Err(error) => format!("rejected: {error}"),
                });
            }
            "stores-join" => {
                let count: usize = args.next_pos().unwrap_or("3").parse()?;
                return self.stores_join(target, count);
            }
            _ => {}
        }
        let request = self.request(command, args)?;
        if context.tags.contains("later") {
            let slot = self.rig().send(target, request);
            self.later.push((command.name.clone(), slot));
            return Ok(String::new());
        }
        let response = self.rig().call(target, request);
        Ok(self.show(response))
    }
}
