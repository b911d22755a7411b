package records

// Genesis is a snapshot that precedes every transaction.
const Genesis = "1:1:"

// Position is the relay's progress through the outbox. It consists of snapshots in the text format of pg_snapshot, each
// of which says which transactions had finished at one moment. On one primary, snapshots are totally ordered.
//
// Normally, every row that is visible in Snap has been published. If a window is open, every row that is visible in
// Prev has been published, and so have the rows up to id Pos that are visible in Snap.
type Position struct {
	Snap string
	Prev string // empty if no window is open
	Pos  int64
}

// Open reports whether a window is open.
func (p Position) Open() bool { return p.Prev != "" }

// Within returns a position inside the window that runs from p's snapshot to the snapshot "to". At that position, the
// window's rows up to and including id pos have been published.
func (p Position) Within(to string, pos int64) Position {
	return Position{Snap: to, Prev: p.Snap, Pos: pos}
}
