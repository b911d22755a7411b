package tunnel

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/jetboxhq/jetbox/internal/wait"
)

// window is how many bytes a link may send ahead of the peer's acknowledgement. It bounds what both processes and Postgres
// buffer for a slow peer.
const window = 256 << 10

var errBadFrame = errors.New("a notification was lost or invalid")

// link copies data between a local connection and a peer.
type link struct {
	*Endpoint
	id, peer string
	open     context.Context
	end      context.CancelCauseFunc
	silence  *time.Timer
	answered chan struct{} // signals that the peer has sent a frame
	changed  *sync.Cond    // signals data in "in", room in the window, or the end of the link

	greeting   string // the kind of the first frame, until it has been sent
	out, in    []byte
	peerClosed bool

	// These are totals in bytes.
	sent, acked                   int64
	received, delivered, reported int64
}

// addLink starts a link to the connection that local returns. The caller holds e.mu.
func (e *Endpoint) addLink(id, peer, greeting string, local func() (net.Conn, error)) *link {
	l := &link{Endpoint: e, id: id, peer: peer, answered: make(chan struct{}, 1), changed: sync.NewCond(&e.mu)}
	l.open, l.end = context.WithCancelCause(context.Background())
	l.silence = time.AfterFunc(wait.MaxSilence, func() { l.end(errNoAnswer) })
	e.links[id] = l
	e.copying.Go(func() {
		defer wait.Signal(e.pending)
		defer l.silence.Stop()
		conn, err := local()
		if err != nil {
			l.end(err)
			return
		}
		l.update(func() { l.greeting = greeting })
		e.copying.Go(func() { l.end(l.copyFrom(conn)) })
		e.copying.Go(func() { l.end(l.copyTo(conn)) })
		<-l.open.Done()
		_ = conn.Close() // nobody is left to use the connection
		l.update(l.changed.Broadcast)
	})
	return l
}

// update changes the link's state, and makes Carry look for frames to send.
func (l *link) update(change func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	change()
	wait.Signal(l.pending)
}

// await waits until ready returns true, and reports whether the link is still open. It calls ready with l.mu held.
func (l *link) await(ready func() bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	for l.open.Err() == nil && !ready() {
		l.changed.Wait()
	}
	return l.open.Err() == nil
}

// copyFrom reads from conn whenever the window has room.
func (l *link) copyFrom(conn io.Reader) error {
	buf := make([]byte, window/8)
	for l.await(func() bool { return l.sent-l.acked+int64(len(l.out)+len(buf)) <= window }) {
		n, err := conn.Read(buf)
		l.update(func() { l.out = append(l.out, buf[:n]...) })
		if err != nil {
			return err
		}
	}
	return nil
}

// copyTo writes the peer's data to conn.
func (l *link) copyTo(conn io.Writer) error {
	var data []byte
	take := func() bool {
		data, l.in = l.in, nil
		return len(data) > 0 || l.peerClosed
	}
	for l.await(take) && len(data) > 0 {
		if _, err := conn.Write(data); err != nil {
			return err
		}
		l.update(func() { l.delivered += int64(len(data)) })
	}
	return errRefused // only Dial reports why a link has ended
}

// receive handles a frame from the peer. The caller holds l.mu.
func (l *link) receive(f frame) {
	if f.offset != l.received || f.ack < l.acked || f.ack > l.sent || l.received-l.delivered+int64(len(f.data)) > window {
		l.end(errBadFrame)
		return
	}
	l.in, l.acked = append(l.in, f.data...), f.ack
	l.received += int64(len(f.data))
	if l.peerClosed = f.kind == kindClose; !l.peerClosed {
		wait.Signal(l.answered)
	}
	l.silence.Reset(wait.MaxSilence)
	l.changed.Broadcast()
}

// takeFrames returns the frames to send, and removes a link that has ended. The caller holds l.mu.
func (l *link) takeFrames() (frames []frame) {
	add := func(kind string, data []byte) {
		frames = append(frames, frame{from: l.channel, link: l.id, kind: kind, offset: l.sent, ack: l.delivered, data: data})
		l.sent, l.reported = l.sent+int64(len(data)), l.delivered
	}
	if l.greeting != "" {
		add(l.greeting, nil)
	}
	for data := range slices.Chunk(l.out, frameBytes) {
		add(kindData, data)
	}
	l.greeting, l.out = "", nil
	if l.open.Err() != nil {
		add(kindClose, nil)
		delete(l.links, l.id)
	} else if l.delivered-l.reported >= window/4 {
		add(kindData, nil)
	}
	return frames
}
