package handlers

import (
	"io"
	"os"
)

// copyBuffered does nothing, because the pipe had to be closed to interrupt the reader.
func copyBuffered(io.Writer, *os.File) {}
