use std::fs;

use ports::{
    FaultKind,
    balancer::contract::{self, Fixture},
    fault::Chain,
};

use super::*;
use crate::script::Script;

/// A balancer script that keeps its state in files.
const BALANCER_SCRIPT: &str = r#"
port=$DEPLOYINATOR_TARGET_PORT
if [ -e fail ]; then code=$(cat fail); rm fail; echo refused >&2; exit "$code"; fi
case $1 in
    join) touch "joined-$port" ;;
    leave) rm -f "joined-$port" ;;
    health)
        if [ -e "joined-$port" ] && [ -e "sick-$port" ]; then echo unhealthy status 503
        elif [ -e "joined-$port" ]; then echo in-service
        elif [ -e "request-$port" ]; then echo draining
        else echo absent; fi ;;
esac
if [ -e lose ]; then rm lose; kill -9 $$; fi
"#;

const TABLE: &str = "service.web.balancer";

fn target(port: u16) -> Target {
    Target { host: "h1".parse().unwrap(), address: ([127, 0, 0, 1], port).into() }
}

fn balancer(program: Program, queue: &CallQueue) -> ProgramBalancer {
    ProgramBalancer::new(program, "web".parse().unwrap(), queue.clone())
}

struct ScriptFixture(Script, ProgramBalancer);

impl ScriptFixture {
    fn new(text: &str) -> Self {
        let script = Script::new(text);
        let balancer = balancer(script.program(TABLE), &CallQueue::default());
        Self(script, balancer)
    }

    fn set(&self, name: &str, target: &Target, exists: bool) {
        let path = self.0.path(&format!("{name}-{}", target.address.port()));
        if exists { fs::write(path, "") } else { fs::remove_file(path) }.unwrap();
    }
}

impl Fixture for ScriptFixture {
    type Balancer = ProgramBalancer;
    fn balancer(&self) -> &ProgramBalancer {
        &self.1
    }
    fn targets(&self) -> [Target; 2] {
        [target(1), target(2)]
    }
    async fn set_healthy(&self, target: &Target, healthy: bool) {
        self.set("sick", target, !healthy);
    }
    async fn begin_request(&self, target: &Target) {
        self.set("request", target, true);
    }
    async fn end_request(&self, target: &Target) {
        self.set("request", target, false);
    }
    async fn fail_next(&self, kind: FaultKind) {
        let code = match kind {
            FaultKind::Throttled => "75",
            FaultKind::Transient => "1",
            FaultKind::Permanent | FaultKind::MissingGroup => "78",
        };
        self.0.write("fail", code);
    }
    async fn lose_next_answer(&self) {
        self.0.write("lose", "");
    }
    async fn pass_time(&self) {}
}

#[tokio::test]
async fn script_passes_the_contract() {
    contract::check(&ScriptFixture::new(BALANCER_SCRIPT)).await;
}

#[tokio::test]
async fn program_gets_arguments_action_and_target() {
    let script = Script::new(
        r#"echo "$*" $DEPLOYINATOR_SERVICE $DEPLOYINATOR_HOST $DEPLOYINATOR_TARGET $DEPLOYINATOR_TARGET_IP $DEPLOYINATOR_TARGET_PORT >seen"#,
    );
    let mut program = script.program(TABLE);
    program.command.push("pool".into());
    let target = Target { address: "[::1]:8180".parse().unwrap(), ..target(1) };
    balancer(program, &CallQueue::default()).join(&target).await.unwrap();
    assert_eq!(script.lines("seen"), ["pool join web h1 [::1]:8180 ::1 8180"]);
}

#[tokio::test]
async fn calls_sharing_a_queue_run_in_order() {
    let script = Script::new("echo begin $1 >>calls; sleep 0.1; echo end $1 >>calls");
    let queue = CallQueue::default();
    let [a, b] = [(); 2].map(|()| balancer(script.program(TABLE), &queue));
    let one = target(1);
    let two = target(2);
    let (left, joined) = tokio::join!(a.leave(&one), b.join(&two));
    left.and(joined).unwrap();
    assert_eq!(script.lines("calls"), ["begin leave", "end leave", "begin join", "end join"]);
}

#[tokio::test]
async fn timeout_fails_queued_calls_of_same_action() {
    let script =
        Script::new("echo $1 >>calls; [ $1 = join ] && exit; echo connecting >&2; sleep 600");
    let program = Program { timeout: Duration::from_secs(2), ..script.program(TABLE) };
    let balancer = balancer(program, &CallQueue::default());
    let one = target(1);
    let two = target(2);
    let (first, second, joined) =
        tokio::join!(balancer.leave(&one), balancer.leave(&two), balancer.join(&one));
    let fault = first.unwrap_err();
    assert_eq!(fault.kind, FaultKind::Transient);
    assert_eq!(
        Chain(&fault).to_string(),
        "`leave` for h1 at 127.0.0.1:1: sh did not exit within 2 s (connecting); find out where it hangs, or raise service.web.balancer.timeout"
    );
    second.unwrap_err();
    joined.unwrap();
    assert_eq!(script.lines("calls"), ["leave", "join"]);
    script.replace("true");
    balancer.leave(&two).await.unwrap();
}

#[tokio::test]
async fn only_idle_hosts_reuse_in_service_result() {
    let fixture = ScriptFixture::new(&format!("echo $1 >>calls\n{BALANCER_SCRIPT}"));
    let one = target(1);
    let idle_max_age = Duration::from_secs(9);
    // Returns the target's health, and whether the query ran the script.
    let query = async |max_age| {
        let before = fixture.0.lines("calls").len();
        let (health, _) = fixture.1.health_within(&one, max_age).await.unwrap();
        (health, before < fixture.0.lines("calls").len())
    };
    assert_eq!(query(idle_max_age).await, (TargetHealth::Absent, true));
    assert_eq!(query(idle_max_age).await, (TargetHealth::Absent, true));
    fixture.1.join(&one).await.unwrap();
    assert_eq!(query(idle_max_age).await, (TargetHealth::InService, true));
    assert_eq!(query(idle_max_age).await, (TargetHealth::InService, false));
    assert_eq!(query(MAX_AGE_DURING_CHANGE).await, (TargetHealth::InService, true));
    fixture.1.queue.0.lock().await.in_service.values_mut().for_each(|at| *at -= HEALTH_CACHE_TTL);
    assert_eq!(query(idle_max_age).await, (TargetHealth::InService, true));
    fixture.1.leave(&one).await.unwrap();
    assert_eq!(query(idle_max_age).await, (TargetHealth::Absent, true));
}

#[tokio::test]
async fn check_fails_with_cause_and_fix() {
    for (text, expected) in [
        (
            "echo ok",
            "`health` for h1 at 127.0.0.1:1: sh printed \"ok\", but must print one line that begins with",
        ),
        ("true", "printed \"\", but"),
        ("echo absent; echo in-service", "printed \"absent\\nin-service\", but"),
        (
            "head -c 5000000 /dev/zero",
            "printed more than 4 MiB; correct the program, or service.web.balancer.command",
        ),
        (
            "echo absent; printf 'bad \\033token' >&2; exit 3",
            "`check` for h1 at 127.0.0.1:1: sh exited with code 3: bad token",
        ),
        (
            "exit 3",
            "exited with code 3, without a message; run service.web.balancer.command by hand",
        ),
    ] {
        let fault = ScriptFixture::new(text).1.check(&target(1)).await.unwrap_err();
        assert!(Chain(&fault).to_string().contains(expected), "{text}: {}", Chain(&fault));
    }
}

#[tokio::test]
async fn unstartable_program_is_a_permanent_fault() {
    let script = Script::new("");
    assert_eq!(script.program(TABLE).start_problem(), None);
    for (name, expected) in [
        (script.path("missing").display().to_string(), "there is no such program; install it"),
        ("no-such-program".to_owned(), "there is no such program; install it"),
        (script.path("script").display().to_string(), "permission denied; make it executable"),
    ] {
        let program = Program { command: vec![name], ..script.program(TABLE) };
        let problem = program.start_problem().unwrap();
        assert!(problem.contains(expected), "{problem}");
        let fault = balancer(program, &CallQueue::default()).check(&target(1)).await.unwrap_err();
        assert_eq!((fault.kind, fault.source.to_string()), (FaultKind::Permanent, problem));
    }
}

#[test]
fn health_output_may_include_a_reason() {
    assert_eq!(
        parse_health("unused  no listener\n"),
        Ok(TargetHealth::Unused { reason: "no listener".into() })
    );
    assert_eq!(
        parse_health("unhealthy"),
        Ok(TargetHealth::Unhealthy { reason: "no reason given".into() })
    );
    assert_eq!(parse_health("initial first check"), Ok(TargetHealth::Initial));
}
