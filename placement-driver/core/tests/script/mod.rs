//! The golden-script runner, with commands for faults and administration, requests, and output.

mod actions;
mod output;
mod requests;

use crate::harness::{Answer, Rig, Slot};
use goldenscript::{ArgumentConsumer, Command, Context};
use std::error::Error;
use yadkv_placement_core::key_text;

type Output = Result<String, Box<dyn Error>>;

#[derive(Default)]
pub(crate) struct Script {
    rig: Option<Rig>,
    last_stamp: (i64, i64),
    later: Vec<(String, Slot<Answer>)>,
}

impl goldenscript::Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, context: &Context) -> Output {
        let mut args = command.consume_args();
        if command.name == "cluster" {
            let members = args.take_key("members").unwrap_or("3").parse()?;
            let mut rig = Rig::new(members, args.take_key("seed").unwrap_or("1").parse()?);
            if let Some(stores) = args.take_key("bootstrap.stores") {
                rig.config.bootstrap.stores = stores.parse()?;
            }
            if let Some(borders) = args.take_key("bootstrap.borders") {
                let borders = borders.split(',').map(key_text::parse);
                rig.config.bootstrap.borders = borders.collect::<Result<_, _>>()?;
            }
            if let Some(entries) = args.take_key("log.keep_entries") {
                rig.config.log.keep_entries = entries.parse()?;
            }
            if let Some(bytes) = args.take_key("log.chunk_bytes") {
                rig.config.log.chunk_bytes = bytes.parse()?;
            }
            let ids = |list: Option<&str>| -> Result<Vec<u64>, std::num::ParseIntError> {
                list.map_or(Ok(Vec::new()), |list| {
                    list.split(',').map(str::parse).collect()
                })
            };
            for id in ids(args.take_key("earlier"))? {
                rig.hosts.get_mut(&id).unwrap().life = 0;
            }
            let absent = ids(args.take_key("absent"))?;
            args.reject_next()?;
            rig.config.validate()?;
            for id in rig.ids().into_iter().filter(|id| !absent.contains(id)) {
                rig.start(id)?;
            }
            self.rig = Some(rig);
            return Ok(String::new());
        }
        let output = match command.name.as_str() {
            "leader" | "run" | "kill" | "leave" | "start" | "partition" | "heal" | "clock"
            | "pause" | "lose-directory" | "restore-directory" | "upgrade" | "unreachable" => {
                self.host(&command.name, &mut args)?
            }
            _ => self.call(command, context, &mut args)?,
        };
        args.reject_next()?;
        Ok(output)
    }
}

impl Script {
    fn rig(&mut self) -> &mut Rig {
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
            "compare-states" => return self.same(),
            "logs" => return Ok(self.logs()),
            "incarnations" => return Ok(self.lives()),
            "responses" => return Ok(self.answers()),
            "membership" => return Ok(self.roster()),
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
            "admin" => return self.order(target, args),
            "join" => {
                let address = args.next_pos().ok_or("an address")?.to_owned();
                let life = args.take_key("incarnation").unwrap_or("900").parse()?;
                let absent = args.take_key("absent").is_some();
                let rig = self.rig();
                return Ok(match rig.join(target, &address, life) {
                    Ok(id) if absent => format!("pd{id} admitted, not started"),
                    Ok(id) => {
                        rig.start(id)?;
                        format!("pd{id} joins")
                    }
                    Err(refusal) => format!("rejected: {refusal}"),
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
        let answer = self.rig().ask(target, request);
        Ok(self.show(answer))
    }
}
