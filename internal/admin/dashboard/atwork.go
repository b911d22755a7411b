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

// atWork lists the messages that have been running for more than a second, longest first.
type atWork struct {
	Messages []working
	Others   int64 // the number of running messages that are not shown
	More     bool  // Others is only a lower bound
}

type working struct {
	message.AtWork
	Key string
}

const mostAtWork = 100 // the maximum number of running messages on a page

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

// keyring caches the keys of messages, which never change. The zero value is ready to use.
type keyring struct {
	mu    sync.Mutex
	known map[uuid.UUID]string
}

const mostKeys = 10_000 // the capacity of a keyring

// recall returns the cached keys, and reports whether all ids were in the cache.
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

const keysSQL = `SELECT message_id, coalesce(key, '') FROM jetbox.current_copy($1)`

// keysOf returns the keys of the given messages. A message without a key maps to "".
func (d *Dashboard) keysOf(ctx context.Context, ids ...uuid.UUID) (map[uuid.UUID]string, error) {
	keys, all := d.keys.recall(ids)
	if all {
		return keys, nil
	}
	err := database.ReadByIndex(ctx, d.db, func(tx pgx.Tx) error {
		var id uuid.UUID
		var key string
		rows, _ := tx.Query(ctx, keysSQL, ids) // ForEachRow returns the error
		_, err := pgx.ForEachRow(rows, []any{&id, &key}, func() error { keys[id] = key; return nil })
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read keys: %w", err)
	}
	d.keys.remember(keys)
	return keys, nil
}
