package handlers

import (
	"io"
	"os"
)

// draining returns pipe itself, because pipes have no deadlines on Windows.
func draining(pipe *os.File) io.Reader { return pipe }
