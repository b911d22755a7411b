// Package inbox turns deliveries of a JetStream message into one committed effect.
//
// What a handler writes through its transaction happens exactly once for each message and consumer: the transaction
// also inserts the message's ID into jetbox.inbox, whose primary key refuses a second time. A message is acknowledged
// after that commit, or after one that has it wait for another turn. A dead one is in jetbox.dead_letter.
//
// Effects outside the transaction, such as an HTTP call, happen at least once; they carry a stable idempotency key.
// Messages of one key stay in order within a worker and one kind of handler, unless one fails and comes again.
//
// # Flow
//
//	broker ─▶ queue ─▶ processor: { which IDs are known ─▶ handlers ─▶ IDs and results ─▶ COMMIT } ─▶ ack
//
// The broker, the queue and the processor are packages in inbox/internal.
//
// # Ways to run a handler
//
//	handler                       transaction             a call covers    after a failed call
//	OnTx, OnSQLTx, SQLFunction    one for each message    one message      its transaction is rolled back
//	OnBatch, or with InBatches    shared with a batch     many messages    its savepoint is rolled back, and the other messages run again
//	On                            none                    one message      nothing is undone
//
// If a shared transaction breaks, for example because its connection is lost or COMMIT fails, each of its messages runs again in
// a transaction of its own. So does a message that is suspected of having crashed a worker.
//
// # What counts as an attempt
//
// An attempt counts when its failure is on record in jetbox.failed_attempt. A message becomes a dead letter after failing for almost a day,
// or at the limit that MaxAttempts or GiveUpAfter sets.
// The broker's own count also rises when Postgres was away, a worker stopped, or an acknowledgement was lost. So it
// only shows that a message may have killed a worker. Such a message gets a record before it runs, which its outcome
// replaces. If it kills its process each time, it becomes a dead letter when it reaches the same limit.
// Messages whose last run left such a record run one at a time in each process.
//
// An error of Postgres itself (no connection, a lost one, a COMMIT whose outcome is unknown, a deadlock, a
// serialization failure, a standby, a full disk) does not count as an attempt. The worker tries again, and finds in the
// inbox whether the COMMIT happened. An attempt counts only if the connection was lost in three transactions in a row
// while the same message ran. A busy reply (see Busy) and a wait for a lock do not count either. Every other error is an
// attempt, however many messages are failing.
package inbox
