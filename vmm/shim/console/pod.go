package console

import (
	"bytes"
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"strings"

	"github.com/blixard/blixard/vmm/guest/abi"
)

// PathOf returns the path of a container's log, given that of its VM. The empty name stands for the VM.
func PathOf(vmLog, container string) string {
	if container == "" {
		return vmLog
	}
	return filepath.Join(filepath.Dir(vmLog), "container-"+strings.ReplaceAll(container, "/", "%")+".log") // no valid name has either
}

// Containers returns the names of the containers that have a log beside that of their VM.
func Containers(vmLog string) (names []string) {
	entries, _ := os.ReadDir(filepath.Dir(vmLog)) // a removed VM has none
	for _, entry := range entries {
		rest, hasPrefix := strings.CutPrefix(entry.Name(), "container-")
		name, hasSuffix := strings.CutSuffix(rest, ".log")
		if hasPrefix && hasSuffix {
			names = append(names, name)
		}
	}
	return names
}

// maxContainerName limits what a guest can make a PodWriter store, in bytes.
const maxContainerName = 256

// PodWriter divides the frames of abi.FrameOutput. Each container has its own log, so no container displaces the output of
// another. The log of the pod gets all lines, each after the name of its container.
type PodWriter struct {
	pod        *Writer
	containers map[string]*Writer

	name     string // of the current frame
	isInName bool   // the rest of the name is still to come

	// The last line in the log of the pod.
	lineOwner  string
	isLineOpen bool
}

// AppendPod opens the log of a pod, and for each of its containers a log that keeps a quarter as much.
func AppendPod(path string, keep int64, containers []string) (*PodWriter, error) {
	pod, err := Append(path, keep)
	if err != nil {
		return nil, err
	}

	w := &PodWriter{pod: pod, containers: map[string]*Writer{}}
	for _, name := range containers {
		log, err := Append(PathOf(path, name), keep/4)
		if err != nil {
			_ = w.Close()
			return nil, err
		}
		w.containers[name] = log
	}
	return w, nil
}

// Write takes any part of the stream, and continues after the error of a log.
func (w *PodWriter) Write(p []byte) (int, error) {
	var lines []byte
	var firstErr error
	for i, frame := range bytes.Split(p, []byte{abi.ContainerBegin}) {
		if i > 0 {
			w.name = ""
			w.isInName = true
		}
		output := w.cutName(frame)

		// Output with another name, or from the middle of a frame after a move, belongs to the pod itself.
		owner := ""
		if log := w.containers[w.name]; log != nil {
			owner = w.name
			_, err := log.Write(output)
			firstErr = cmp.Or(firstErr, err)
		}
		lines = w.appendLines(lines, owner, output)
	}

	_, err := w.pod.Write(lines)
	return len(p), cmp.Or(firstErr, err)
}

// cutName returns the output in a part of a frame.
func (w *PodWriter) cutName(part []byte) []byte {
	if !w.isInName {
		return part
	}
	name, output, isComplete := bytes.Cut(part, []byte("\n"))
	w.name += string(name[:min(len(name), maxContainerName-len(w.name))])
	w.isInName = !isComplete
	return output
}

// appendLines appends output in the form that the log of the pod has.
func (w *PodWriter) appendLines(lines []byte, owner string, output []byte) []byte {
	for line := range bytes.Lines(output) {
		if w.isLineOpen && w.lineOwner != owner {
			lines = append(lines, '\n')
			w.isLineOpen = false
		}

		if !w.isLineOpen && owner != "" {
			if line[0] == abi.StderrBegin { // the name goes to the same stream as its line
				lines = append(lines, abi.StderrBegin)
				line = line[1:]
			}
			lines = append(lines, owner+" | "...)
		}
		lines = append(lines, line...)
		w.lineOwner = owner
		w.isLineOpen = !bytes.HasSuffix(line, []byte("\n"))
	}
	return lines
}

// Close closes all logs.
func (w *PodWriter) Close() error {
	errs := []error{w.pod.Close()}
	for _, log := range w.containers {
		errs = append(errs, log.Close())
	}
	return errors.Join(errs...)
}
