"""Priorities, and the limits that they need."""

from typing import Any

from support import DatabaseTest, working

from jetbox import Jetbox, JetboxError, Job


def priority(job: Job) -> int:
    return job.priority


class PriorityTests(DatabaseTest):
    def test_one_limit_orders_all_kinds_of_job_and_schedules_have_the_priority_of_their_job(self) -> None:
        jobs: Jetbox[Any] = Jetbox(self.db, rules={">": {"at_once": 1}})
        seen: list[int] = []
        mail = jobs.job("priority.mail")(lambda job: seen.append(job.priority))
        reset = jobs.job("priority.reset", priority=10, cron="0 0 1 1 *")(lambda job: seen.append(job.priority))
        jobs.job("priority.ordered", ordered=True)(priority)  # it keeps its own rule
        kinds = [mail.using(priority=-5), reset.using(priority=0), reset, mail.using(priority=20)]
        [last, *_] = jobs.enqueue_many(self.tx, [kind.prepare() for kind in kinds])
        self.tx.commit()
        with self.db.pool, working(jobs):
            jobs.wait_for(last, timeout=60)
        self.assertEqual(seen, [20, 10, 0, -5])
        jobs.every(self.tx, "priority.own", "@daily", reset.using(priority=3).prepare())
        sql = "SELECT jetbox.priority(headers) FROM jetbox.repeat WHERE name LIKE 'priority.%' ORDER BY name"
        self.assertEqual(self.tx.execute(sql).fetchall(), [(3,), (10,)])

    def test_an_invalid_priority_is_refused(self) -> None:
        mail = self.jobs.job("priority.mail", at_once=1)(priority)
        values: list[Any] = [101, -101, 1.5, "5", True]
        for value in values:
            with self.assertRaisesRegex(JetboxError, "from -100 to 100"):
                mail.using(priority=value)

    def test_a_priority_without_a_limit_is_refused_with_the_line_to_add(self) -> None:
        with self.assertRaisesRegex(JetboxError, '{">": {"at_once": 16}}'):
            self.jobs.job("priority.mail")(priority).using(priority=1)
        jobs: Jetbox[Any] = Jetbox(self.db, rules={">": {"at_once": 1}, "order.*": {"ordered": True}})
        with self.assertRaisesRegex(JetboxError, "at_once=16 to the options"):
            jobs.job("own", fair=True, priority=1)(priority)
        with self.assertRaisesRegex(JetboxError, r"to order\.\* in rules"):
            jobs.job("order.paid", priority=1)(priority)

    def test_a_header_is_never_refused(self) -> None:
        mail = self.jobs.job("priority.mail")(priority)
        for value, want in {"6": 6, "high": 0}.items():
            self.assertEqual(self.result(mail.using(headers={"Job-Priority": value}).enqueue(self.tx)), want)
