package abi

import (
	"bytes"
	"io"
)

// The log of a main program has both of its streams, in their order. Standard error begins with StderrBegin, and ends
// with a newline or StderrEnd. So a reader can begin at each line. UTF-8 uses neither byte.
const (
	StderrBegin = 0xFE
	StderrEnd   = 0xFF
)

// LogWriter adds one stream of a program to its log.
type LogWriter struct {
	To     io.Writer
	Stderr bool
}

func (w LogWriter) Write(p []byte) (int, error) {
	out := ReplaceMarks(p, "\uFFFD") // as Docker does with all invalid UTF-8
	if w.Stderr {
		out = markStderr(out)
	}

	if _, err := w.To.Write(out); err != nil { // a single write, because the other stream writes at the same time
		return 0, err
	}
	return len(p), nil
}

// markStderr returns text with the marks of standard error around each line.
func markStderr(text []byte) []byte {
	var marked []byte
	for line := range bytes.Lines(text) {
		marked = append(marked, StderrBegin)
		marked = append(marked, line...)
		if line[len(line)-1] != '\n' {
			marked = append(marked, StderrEnd)
		}
	}
	return marked
}

// ReplaceMarks returns a copy of p with a text in place of each StderrBegin and StderrEnd.
func ReplaceMarks(p []byte, with string) []byte {
	p = bytes.ReplaceAll(p, []byte{StderrBegin}, []byte(with))
	return bytes.ReplaceAll(p, []byte{StderrEnd}, []byte(with))
}

// The containers of a pod share one stream to their host. Each write begins with ContainerBegin, the name of its
// container and a newline. No output contains that byte, so a container can't write in the name of another.
const ContainerBegin = 0xFD

// FrameOutput returns a part of a container's log, as it is sent in the stream of its pod.
func FrameOutput(container string, p []byte) []byte {
	frame := append([]byte{ContainerBegin}, container+"\n"...)
	return append(frame, bytes.ReplaceAll(p, []byte{ContainerBegin}, []byte("\uFFFD"))...)
}
