//! Tests of the search pool with real threads. Those of its scheduling are in `queue`.

use std::sync::mpsc as std_mpsc;

use metrics_exporter_prometheus::PrometheusBuilder;

use super::*;

/// Any wait is allowed.
const PATIENT: Duration = Duration::MAX;

type BoxedJob = Box<dyn FnOnce(&Stop) -> Result<Option<Arc<()>>, Error> + Send>;
type Call<'a> = std::pin::Pin<Box<dyn Future<Output = Result<Vec<u32>, Error>> + 'a>>;

/// A job that occupies its thread until the returned sender is dropped, after saying that it runs.
fn blocker() -> (impl FnOnce(&Stop) -> Result<u32, Error> + Send + 'static, std_mpsc::Sender<()>, std_mpsc::Receiver<()>)
{
    let (release, released) = std_mpsc::channel::<()>();
    let (running, is_running) = std_mpsc::channel::<()>();
    let job = move |_: &Stop| {
        running.send(()).unwrap();
        let _ = released.recv();
        Ok(0)
    };
    (job, release, is_running)
}

/// Its other jobs may run or wait for long.
#[tokio::test]
async fn the_results_of_a_call_end_with_it() {
    let pool = SearchPool::new(1, 10, PATIENT).unwrap();
    let (running, is_running) = std_mpsc::channel::<()>();
    let (release, released) = std_mpsc::channel::<()>();
    let result = Arc::new(());
    let kept = Arc::downgrade(&result);
    let quick: BoxedJob = Box::new(move |_| Ok(Some(result)));
    let long: BoxedJob = Box::new(move |_| {
        running.send(()).unwrap();
        let _ = released.recv();
        Ok(None)
    });
    let mut call = Box::pin(pool.run_all(&Admission::EACH_TIME, "test", None, vec![quick, long]));
    tokio::select! {
        _ = &mut call => panic!("a job still runs"),
        ran = tokio::task::spawn_blocking(move || is_running.recv()) => ran.unwrap().unwrap(),
    }
    assert!(kept.upgrade().is_some());
    drop(call);
    assert!(kept.upgrade().is_none());
    drop(release);
}

#[tokio::test]
async fn results_keep_the_order_of_the_jobs() {
    let pool = SearchPool::new(3, 4, PATIENT).unwrap();
    let jobs: Vec<_> = (0..100_u32).map(|number| move |_: &Stop| Ok(number)).collect();
    let results = pool.run_all(&Admission::EACH_TIME, "test", None, jobs).await.unwrap();
    assert_eq!(results, (0..100).collect::<Vec<_>>());
}

#[tokio::test]
async fn a_quick_job_bypasses_the_queue_but_not_a_closed_pool() {
    let pool = SearchPool::new(1, 0, PATIENT).unwrap();
    let job = |_: &Stop| Ok(std::thread::current().id());
    let ran_on = pool.run_here("quick", None, std::iter::once(job)).unwrap();
    assert_eq!(ran_on, [std::thread::current().id()]);
    let panics = |_: &Stop| -> Result<u32, Error> { panic!("on purpose") };
    let failed = pool.run_here("quick", None, std::iter::once(panics));
    assert!(matches!(failed, Err(Error::Unavailable { .. })), "{failed:?}");
    let late = pool.run_here("quick", Some(Instant::now()), std::iter::once(job));
    assert!(matches!(late, Err(Error::Timeout { what: "quick" })), "{late:?}");
    pool.close();
    assert!(matches!(pool.run_here("quick", None, std::iter::once(job)), Err(Error::Unavailable { .. })));
}

#[tokio::test]
async fn a_full_queue_refuses_at_once_and_counts_requests_not_jobs() {
    let pool = Arc::new(SearchPool::new(1, 1, PATIENT).unwrap());
    let (job, release, is_running) = blocker();
    let first = tokio::spawn({
        let pool = Arc::clone(&pool);
        async move { pool.run("first", None, job).await }
    });
    tokio::task::spawn_blocking(move || is_running.recv().unwrap()).await.unwrap();
    let jobs: Vec<_> = (0..10_u32).map(|number| move |_: &Stop| Ok(number)).collect();
    let second = pool.run_all(&Admission::EACH_TIME, "second", None, jobs);
    tokio::pin!(second);
    assert!(futures::poll!(&mut second).is_pending());
    let refused = pool.run("third", None, |_: &Stop| Ok(0_u32)).await;
    assert!(matches!(refused, Err(Error::Overloaded(Overload::Searches))), "{refused:?}");
    drop(release);
    assert_eq!(second.await.unwrap().len(), 10);
    assert_eq!(first.await.unwrap().unwrap(), 0);
}

#[test]
fn the_length_of_the_queue_is_reported_when_requests_come_and_go() {
    let recorder = PrometheusBuilder::new().build_recorder();
    metrics::with_local_recorder(&recorder, || {
        // Closing ends the threads, so that jobs are taken only here.
        let pool = SearchPool::new(1, 4, PATIENT).unwrap();
        pool.close();
        pool.shared.state.lock().is_closed = false;
        let check = |length: usize| {
            let (line, reported) = (format!("quiver_search_queue_requests {length}"), recorder.handle().render());
            assert!(reported.lines().any(|reported| reported == line), "{line}:\n{reported}");
        };
        for job_count in [2, 1] {
            pool.push(
                (&Admission::EACH_TIME, "test"),
                (0..job_count).map(|_| Box::new(|| ()) as Job).collect(),
                &Stop::new(),
                PATIENT,
            )
            .unwrap();
        }
        check(2);
        for length in [2, 1, 0] {
            assert!(matches!(pool.shared.state.lock().queue.next(0, Instant::now()), Next::Job(_)));
            check(length);
        }
    });
}

#[tokio::test]
async fn a_request_that_would_wait_too_long_is_refused_at_once() {
    let pool = Arc::new(SearchPool::new(1, 64, Duration::from_secs(3)).unwrap());
    let (job, release, is_running) = blocker();
    let first = tokio::spawn({
        let pool = Arc::clone(&pool);
        async move { pool.run("first", None, job).await }
    });
    tokio::task::spawn_blocking(move || is_running.recv().unwrap()).await.unwrap();
    pool.shared.state.lock().queue.job_time(Lane::default()).record(Duration::from_secs(2));
    let run = |deadline| pool.run("next", deadline, |_: &Stop| Ok(0_u32));
    let is_refused = |result: &Result<u32, Error>| matches!(result, Err(Error::Overloaded(Overload::Searches)));
    // Nobody else waits yet, then one, then two.
    let mut second = std::pin::pin!(run(None));
    assert!(futures::poll!(&mut second).is_pending());
    // Longer than a burst.
    tokio::time::sleep(Duration::from_millis(200)).await;
    let hasty = run(Some(Instant::now() + Duration::from_secs(1))).await;
    assert!(is_refused(&hasty), "it would begin after its deadline: {hasty:?}");
    let mut third = std::pin::pin!(run(None));
    assert!(futures::poll!(&mut third).is_pending());
    let fourth = run(None).await;
    assert!(is_refused(&fourth), "{fourth:?}");
    drop(release);
    assert_eq!((first.await.unwrap().unwrap(), second.await.unwrap(), third.await.unwrap()), (0, 0, 0));
}

#[tokio::test]
async fn a_call_that_has_begun_is_not_refused_and_goes_first() {
    let pool = Arc::new(SearchPool::new(1, 1, PATIENT).unwrap());
    let order = Arc::new(Mutex::new(Vec::new()));
    let run = |admission: Admission, name: &'static str, job_count: usize| {
        let (pool, order) = (Arc::clone(&pool), Arc::clone(&order));
        async move {
            let job = move |_: &Stop| {
                order.lock().push(name);
                Ok(())
            };
            pool.run_all(&admission, name, None, vec![job; job_count]).await
        }
    };
    let call = Admission::once();
    run(call.clone(), "first", 1).await.unwrap();
    let (job, release, is_running) = blocker();
    let other = Arc::clone(&pool);
    let blocked = tokio::spawn(async move { other.run("blocked", None, job).await });
    tokio::task::spawn_blocking(move || is_running.recv().unwrap()).await.unwrap();
    let newer = tokio::spawn(run(Admission::EACH_TIME, "newer", 1));
    while !pool.is_busy() {
        tokio::task::yield_now().await;
    }
    // The queue is full.
    let mut second = std::pin::pin!(run(call, "second", 2));
    assert!(futures::poll!(&mut second).is_pending());
    drop(release);
    second.await.unwrap();
    newer.await.unwrap().unwrap();
    blocked.await.unwrap().unwrap();
    assert_eq!(*order.lock(), ["first", "second", "newer", "second"], "a batch takes turns with others");
}

#[tokio::test]
async fn jobs_that_run_apart_leave_the_threads_to_others() {
    let pool = SearchPool::new(1, 1, PATIENT).unwrap();
    let (job, release, _is_running) = blocker();
    let mut long = std::pin::pin!(pool.run_apart("long", None, vec![job]));
    assert!(futures::poll!(&mut long).is_pending());
    assert_eq!(pool.run("short", None, |_: &Stop| Ok(7)).await.unwrap(), 7);
    drop(release);
    assert_eq!(long.await.unwrap(), [0]);
}

#[tokio::test]
async fn a_passed_deadline_stops_the_job_and_is_a_timeout() {
    let pool = SearchPool::new(1, 4, PATIENT).unwrap();
    let (sender, stopped) = std_mpsc::channel();
    // Time enough for the job to begin on a busy machine.
    let deadline = Instant::now() + Duration::from_millis(500);
    let result = pool
        .run("slow", Some(deadline), move |stop: &Stop| {
            while !stop.is_raised() {
                std::thread::yield_now();
            }
            sender.send(()).unwrap();
            Ok(())
        })
        .await;
    assert!(matches!(result, Err(Error::Timeout { what: "slow" })), "{result:?}");
    // A job that has not begun by then is dropped with its sender.
    assert_ne!(stopped.recv_timeout(PATIENT), Err(std_mpsc::RecvTimeoutError::Timeout));
}

#[tokio::test]
async fn a_dropped_call_stops_its_jobs_and_frees_the_queue() {
    let pool = SearchPool::new(1, 1, PATIENT).unwrap();
    let (sender, stopped) = std_mpsc::channel();
    let (running, is_running) = std_mpsc::channel();
    let mut call = Box::pin(pool.run("left", None, move |stop: &Stop| {
        running.send(()).unwrap();
        while !stop.is_raised() {
            std::thread::yield_now();
        }
        sender.send(()).unwrap();
        Ok(())
    }));
    assert!(futures::poll!(&mut call).is_pending());
    is_running.recv().unwrap();
    drop(call);
    stopped.recv().unwrap();
    assert_eq!(pool.run("next", None, |_: &Stop| Ok(7)).await.unwrap(), 7);
}

#[tokio::test]
async fn a_panic_fails_only_its_request() {
    let pool = SearchPool::new(1, 4, PATIENT).unwrap();
    for _ in 0..3 {
        let result: Result<(), Error> = pool.run("broken", None, |_: &Stop| panic!("on purpose")).await;
        assert!(matches!(result, Err(Error::Unavailable { .. })), "{result:?}");
    }
    assert_eq!(pool.run("next", None, |_: &Stop| Ok(7)).await.unwrap(), 7);
}

#[tokio::test]
async fn the_first_failure_stops_the_siblings() {
    let pool = SearchPool::new(2, 4, PATIENT).unwrap();
    let job = |fails: bool| {
        move |stop: &Stop| {
            if fails {
                return Err(Error::AliasNotFound { alias: "mine".into() });
            }
            while !stop.is_raised() {
                std::thread::yield_now();
            }
            Ok(())
        }
    };
    let result = pool.run_all(&Admission::EACH_TIME, "mixed", None, vec![job(false), job(true)]).await;
    assert!(matches!(result, Err(Error::AliasNotFound { .. })), "{result:?}");
    pool.close();
}

#[tokio::test]
async fn a_pool_can_be_closed_during_a_long_job() {
    let pool = Arc::new(SearchPool::new(1, 4, PATIENT).unwrap());
    let (running, is_running) = std_mpsc::channel();
    let job = move |stop: &Stop| {
        running.send(()).unwrap();
        while !stop.is_raised() {
            std::thread::yield_now();
        }
        Ok(())
    };
    let other = Arc::clone(&pool);
    let call = tokio::spawn(async move { other.run("long", None, job).await });
    tokio::task::spawn_blocking(move || is_running.recv().unwrap()).await.unwrap();
    let closing = tokio::task::spawn_blocking({
        let pool = Arc::clone(&pool);
        move || pool.close()
    });
    pool.abort_calls();
    let closed = tokio::time::timeout(Duration::from_secs(30), closing).await;
    call.abort();
    closed.unwrap().unwrap();
}

#[tokio::test]
async fn aborted_calls_fail_whether_they_run_or_wait() {
    let pool = SearchPool::new(1, 4, PATIENT).unwrap();
    let (running, is_running) = std_mpsc::channel();
    let until_stopped = move |stop: &Stop| {
        running.send(()).unwrap();
        while !stop.is_raised() {
            std::thread::yield_now();
        }
        Ok(0_u32)
    };
    let mut calls: [Call<'_>; 4] = [
        Box::pin(pool.run_all(&Admission::EACH_TIME, "long", None, vec![until_stopped.clone(), until_stopped.clone()])),
        Box::pin(pool.run_apart("apart", None, vec![until_stopped.clone()])),
        Box::pin(pool.run_all(&Admission::EACH_TIME, "waiting", None, vec![until_stopped.clone()])),
        Box::pin(pool.run_apart("waiting apart", None, vec![until_stopped])),
    ];
    for call in &mut calls {
        assert!(futures::poll!(call).is_pending());
    }
    // One on the thread, and one apart.
    (0..2).for_each(|_| is_running.recv().unwrap());
    pool.abort_calls();
    for call in calls {
        let result = call.await;
        assert!(matches!(result, Err(Error::Unavailable { .. })), "{result:?}");
    }
    assert!(is_running.recv().is_err(), "a job began after all calls were aborted");
}

#[tokio::test]
async fn a_closed_pool_refuses() {
    let pool = SearchPool::new(1, 4, PATIENT).unwrap();
    pool.close();
    let result = pool.run("late", None, |_: &Stop| Ok(0)).await;
    assert!(matches!(result, Err(Error::Unavailable { .. })), "{result:?}");
}

#[tokio::test]
async fn a_request_of_another_collection_runs_while_long_jobs_hold_all_threads() {
    let pool = SearchPool::new(1, 4, PATIENT).unwrap();
    let [long, other] = [1, 2].map(|collection| Admission::once().in_lane(Lane::of_collection(collection)));
    let (job, release, is_running) = blocker();
    let mut blocked = std::pin::pin!(pool.run_one(&long, "search", None, job));
    assert!(futures::poll!(&mut blocked).is_pending());
    is_running.recv().unwrap();
    let deadline = Some(Instant::now() + Duration::from_secs(30));
    assert_eq!(pool.run_one(&other, "search", deadline, |_: &Stop| Ok(7)).await.unwrap(), 7);
    assert_eq!(pool.run_one(&long, "lookup", deadline, |_: &Stop| Ok(8)).await.unwrap(), 8);
    drop(release);
    assert_eq!(blocked.await.unwrap(), 0);
}
