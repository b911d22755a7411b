package handlers

import "io"

// polled returns the reader unchanged, because Windows cannot change the mode of an inherited pipe.
func polled(in io.Reader, _ io.Writer) (io.Reader, error) { return in, nil }
