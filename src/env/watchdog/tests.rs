//! The fault that the watchdog is for, caused on a real executor.
//!
//! The executor arms its pre-emption timer with a system call, and looks at the timer before it runs a task. A signal
//! that arrives during that call is handled between the two. Its handler here outlasts the timer, as a thread does that
//! loses its processor.

use std::sync::atomic::AtomicU64;
use std::time::Instant;

use glommio::{LocalExecutorBuilder, Placement};

use super::*;

/// The default of `preempt-timer`: a slow machine runs the task within it too.
const PREEMPT_TIMER: Duration = Duration::from_micros(250);
const STALL_SIGNAL: i32 = libc::SIGUSR2;
const DEADLINE: Duration = Duration::from_secs(60);

static STALLS: AtomicU64 = AtomicU64::new(0);
static YIELDS: AtomicU64 = AtomicU64::new(0);
static ENDS: AtomicBool = AtomicBool::new(false);

fn stall() {
    std::thread::sleep(4 * PREEMPT_TIMER);
    STALLS.fetch_add(1, Ordering::SeqCst);
}

/// A timer of the kernel that stalls one thread. It hits the thread at any point; a signal from another thread on the
/// same processor would find it only where the scheduler has stopped it.
struct Alarm(libc::timer_t);

impl Alarm {
    fn of(sleeper: &Sleeper) -> Self {
        let mut timer = std::ptr::null_mut();
        // SAFETY: zeroes are a valid `sigevent`, and both pointers are to live variables.
        let result = unsafe {
            let mut event: libc::sigevent = std::mem::zeroed();
            (event.sigev_notify, event.sigev_signo) = (libc::SIGEV_THREAD_ID, STALL_SIGNAL);
            event.sigev_notify_thread_id = sleeper.thread.load(Ordering::Acquire);
            libc::timer_create(libc::CLOCK_MONOTONIC, &raw mut event, &raw mut timer)
        };
        assert_eq!(result, 0, "{}", io::Error::last_os_error());
        Self(timer)
    }

    fn set(&self, after: Duration) {
        let nanoseconds = |tv_nsec| libc::timespec { tv_sec: 0, tv_nsec };
        let once = libc::itimerspec { it_interval: nanoseconds(0), it_value: nanoseconds(after.subsec_nanos().into()) };
        // SAFETY: the timer lives as long as the process, and the pointer is to a live variable.
        let result = unsafe { libc::timer_settime(self.0, 0, &raw const once, std::ptr::null_mut()) };
        assert_eq!(result, 0, "{}", io::Error::last_os_error());
    }
}

fn is_asleep(sleeper: &Sleeper) -> bool {
    let thread = sleeper.thread.load(Ordering::Acquire);
    let status = std::fs::read_to_string(format!("/proc/self/task/{thread}/status")).expect("the thread runs");
    status.contains("State:\tS")
}

#[test]
fn an_executor_that_is_pre_empted_before_it_ran_anything_goes_on() {
    let began = Instant::now();
    let wait_until = |what: &str, condition: &dyn Fn() -> bool| loop {
        assert!(began.elapsed() < DEADLINE, "waited in vain for {what}");
        if condition() {
            return;
        }
        std::thread::sleep(PREEMPT_TIMER * 4);
    };
    // SAFETY: the handler sleeps and adds to an atomic number; both are async-signal-safe.
    unsafe { signal_hook::low_level::register(STALL_SIGNAL, stall) }.expect("the signal can be caught");
    let watchdog = Watchdog::start(1).expect("threads can be started");
    let (gate, of_executor, sleeper) = (watchdog.gate(0), watchdog.gate(0), &watchdog.sleepers[0]);
    let executor = std::thread::spawn(move || {
        let executor = LocalExecutorBuilder::new(Placement::Unbound).preempt_timer(PREEMPT_TIMER).make();
        of_executor.run(&executor.expect("an executor can be made"), async |_gate| {
            while !ENDS.load(Ordering::SeqCst) {
                YIELDS.fetch_add(1, Ordering::SeqCst);
                glommio::executor().yield_task_queue_now().await;
            }
        });
    });
    let yields = || YIELDS.load(Ordering::SeqCst);
    wait_until("the task to begin", &|| yields() > 0);
    gate.close();
    let alarm = Alarm::of(sleeper);
    // The task is always runnable, so an executor that sleeps has the fault. A stall at another place of its loop does
    // no harm.
    wait_until("a stall that puts the executor to sleep", &|| {
        let stalls = STALLS.load(Ordering::SeqCst);
        // The stalls sweep over the executor's loop, which takes a little longer than the timer.
        alarm.set(PREEMPT_TIMER + PREEMPT_TIMER * (stalls % 250) as u32 / 200);
        wait_until("the stall to end", &|| STALLS.load(Ordering::SeqCst) > stalls);
        let before = yields();
        wait_until("the executor to run or sleep", &|| yields() > before || is_asleep(sleeper));
        yields() == before
    });
    // The watchdog must succeed without a signal.
    sleeper.thread.store(0, Ordering::Release);
    ENDS.store(true, Ordering::SeqCst);
    gate.open();
    wait_until("the watchdog to wake the executor", &|| executor.is_finished());
    executor.join().expect("the executor ends");
}

#[test]
fn a_closed_gate_lets_the_thread_sleep_and_ends_with_the_watchdog() {
    let watchdog = Watchdog::start(2).expect("threads can be started");
    let gates = [watchdog.gate(0), watchdog.gate(1)];
    gates.iter().for_each(Gate::close);
    assert!(watchdog.sleepers.iter().all(|sleeper| !sleeper.may_sleep.load(Ordering::Acquire)));
    gates[1].open();
    assert!(watchdog.sleepers[1].may_sleep.load(Ordering::Acquire));
    drop(gates);
    assert!(watchdog.sleepers.iter().all(|sleeper| !sleeper.may_sleep.load(Ordering::Acquire)));
    drop(watchdog);
}
