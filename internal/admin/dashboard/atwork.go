package dashboard

import (
	"context"
	"fmt"
	"maps"
	"sync"

	"github.com/google/uuid"
	"github.com/jackc/pgx/v5"

	"github.com/jetboxhq/jetbox/internal/admin/message"
	"github.com/jetboxhq/jetbox/internal/database"
)

// atWork are messages that have been at work for more than a second, the longest first.
type atWork struct {
	Messages []working
	Others   int64 // that are not shown
	More     bool  // there are still more of them
}

type working struct {
	message.AtWork
	Key string
}

const mostAtWork = 100 // on a page

func (d *Dashboard) atWork(ctx context.Context, show int) (a atWork, err error) {
	list, err := message.ListAtWork(ctx, d.db, mostAtWork+1)
	if err != nil {
		return a, err
	}
	shown := list[:min(len(list), show)]
	a.Others, a.More = int64(len(list)-len(shown)), len(list) > mostAtWork
	ids := make([]uuid.UUID, len(shown))
	for i, m := range shown {
		ids[i] = m.ID
	}
	keys, err := d.keysOf(ctx, ids...)
	for _, m := range shown {
		a.Messages = append(a.Messages, working{m, keys[m.ID]})
	}
	return a, err
}

// keyring remembers the keys of messages, which never change. Its zero value is ready.
type keyring struct {
	mu    sync.Mutex
	known map[uuid.UUID]string
}

const mostKeys = 10_000 // are remembered

// recall returns the keys that are known, and whether that is all of them.
func (k *keyring) recall(ids []uuid.UUID) (keys map[uuid.UUID]string, all bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	keys = map[uuid.UUID]string{}
	for _, id := range ids {
		if key, ok := k.known[id]; ok {
			keys[id] = key
		}
	}
	return keys, len(keys) == len(ids)
}

func (k *keyring) remember(keys map[uuid.UUID]string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.known == nil || len(k.known)+len(keys) > mostKeys {
		k.known = map[uuid.UUID]string{}
	}
	maps.Copy(k.known, keys)
}

const keysSQL = `
SELECT m.id, coalesce(
	(SELECT key FROM jetbox.outbox WHERE message_id = m.id ORDER BY id DESC LIMIT 1),
	(SELECT key FROM jetbox.waiting WHERE message_id = m.id LIMIT 1),
	(SELECT key FROM jetbox.scheduled WHERE message_id = m.id LIMIT 1),
	(SELECT key FROM jetbox.dead_letter WHERE message_id = m.id LIMIT 1), '') AS key
FROM unnest($1::uuid[]) AS m (id)`

// keysOf returns the keys of messages; that of a message without a key is empty.
func (d *Dashboard) keysOf(ctx context.Context, ids ...uuid.UUID) (map[uuid.UUID]string, error) {
	keys, all := d.keys.recall(ids)
	if all {
		return keys, nil
	}
	err := database.ReadByIndex(ctx, d.db, func(tx pgx.Tx) error {
		var id uuid.UUID
		var key string
		rows, _ := tx.Query(ctx, keysSQL, ids) // its error comes from the rows again
		_, err := pgx.ForEachRow(rows, []any{&id, &key}, func() error { keys[id] = key; return nil })
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read keys: %w", err)
	}
	d.keys.remember(keys)
	return keys, nil
}
