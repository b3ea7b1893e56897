package console

import (
	"bytes"
	"context"
	"fmt"
	"io"
)

// Newest is the end of a log.
type Newest struct {
	// Data has timestamps, as after Reader.AddTimestamps.
	Data []byte
	// Position is the Reader.Position after Data.
	Position string
	// Continues is set if Data begins at the requested position.
	Continues bool
}

// ReadNewest returns the output after a position. If that is more than limit bytes, or the position is not one of this
// log, it returns the last limit bytes. It leaves out lines whose timestamps alone would exceed twice the limit.
// Of the output that arrives meanwhile, it adds at most 4 KiB.
func ReadNewest(path, after string, limit int64) (Newest, error) {
	r, err := Open(context.Background(), path, false, 0)
	if err != nil {
		return Newest{}, err
	}
	defer r.Close()

	end, err := r.f.Seek(0, io.SeekEnd)
	if err != nil {
		return Newest{}, fmt.Errorf("find the end of the console log: %w", err)
	}
	r.Resume(after)
	if r.at < end-limit || r.at > end {
		r.at = max(end-limit, 0)
	}
	r.skipToLastLines(end, 2*int(limit)/len(timeLayout)+2)
	newest := Newest{Continues: r.Position() == after}

	r.AddTimestamps()
	buffer := make([]byte, block)
	for r.at < end {
		before := r.at
		n, err := r.Read(buffer)
		if err == io.EOF {
			break
		}
		if err != nil {
			return Newest{}, fmt.Errorf("read the console log: %w", err)
		}
		if r.at <= before {
			return Newest{}, fmt.Errorf("the console log %s was truncated during the read", path)
		}
		newest.Data = append(newest.Data, buffer[:n]...)
	}
	newest.Position = r.Position()
	return newest, nil
}

// skipToLastLines moves the reader forward until at most count newlines are left before the offset end.
func (r *Reader) skipToLastLines(end int64, count int) {
	data := make([]byte, end-r.at)
	_, _ = r.f.ReadAt(data, r.at) // the next Read returns the error
	for range bytes.Count(data, []byte("\n")) - count {
		_, data, _ = bytes.Cut(data, []byte("\n"))
	}
	r.at = end - int64(len(data))
}
