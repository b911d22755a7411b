package tunnel

import (
	"encoding/base64"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"strings"
)

// A frame is the payload of one notification. Processes of different releases exchange frames, so the format must stay compatible.
type frame struct {
	from   string // the sender's channel
	link   string
	kind   string
	offset int64 // how many bytes the sender has sent on this link before
	ack    int64 // how many of the receiver's bytes the sender has passed on
	data   []byte
}

const (
	kindOpen  = "open"
	kindData  = "data"
	kindClose = "close"

	// frameBytes is how much data fits into a notification of 8,000 bytes after encoding.
	frameBytes = 5850
)

func (f frame) String() string {
	return fmt.Sprintf("%s %s %s %d %d %s", f.from, f.link, f.kind, f.offset, f.ack, base64.StdEncoding.EncodeToString(f.data))
}

var validChannel = regexp.MustCompile(`^jetbox_[0-9a-f]{32}$`)

// parseFrame reports whether text is a valid frame. Replying to a valid frame cannot make a statement fail, or notify one of
// the application's channels.
func parseFrame(text string) (f frame, ok bool) {
	fields := strings.Split(text, " ")
	if len(fields) != 6 || !validChannel.MatchString(fields[0]) || len(fields[1]) > 64 {
		return f, false
	}
	f.from, f.link, f.kind = fields[0], fields[1], fields[2]
	var errs [3]error
	f.offset, errs[0] = strconv.ParseInt(fields[3], 10, 64)
	f.ack, errs[1] = strconv.ParseInt(fields[4], 10, 64)
	f.data, errs[2] = base64.StdEncoding.DecodeString(fields[5])
	return f, errors.Join(errs[:]...) == nil
}
