package dashboard

import (
	"context"
	"fmt"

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
	if err != nil || len(list) == 0 {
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

const keysSQL = `SELECT coalesce(json_object_agg(message_id, coalesce(key, '')), '{}') FROM jetbox.current_copy($1)`

// keysOf returns the keys of the given messages. A message without a key maps to "".
func (d *Dashboard) keysOf(ctx context.Context, ids ...uuid.UUID) (map[uuid.UUID]string, error) {
	return d.keys.get(ctx, fmt.Sprint(ids), func(ctx context.Context) (keys map[uuid.UUID]string, err error) {
		err = database.ReadByIndex(ctx, d.db, func(tx pgx.Tx) error { return tx.QueryRow(ctx, keysSQL, ids).Scan(&keys) })
		return keys, err
	})
}
