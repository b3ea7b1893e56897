package fuzz

import (
	"bytes"
	"testing"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// FuzzBackup checks that any input is either rejected, or gives a state that can be backed up again.
func FuzzBackup(f *testing.F) {
	var file bytes.Buffer
	if err := newState().WriteBackup(&file, &logv1.BackupHeader{Version: "v"}); err != nil {
		f.Fatal(err)
	}
	whole := file.Bytes()
	f.Add(whole)
	f.Add(whole[:len(whole)/2])
	f.Add([]byte{})
	f.Fuzz(func(t *testing.T, b []byte) {
		_, s, err := cluster.ReadBackup(bytes.NewReader(b))
		if err != nil {
			if s != nil {
				t.Error("a state came with an error")
			}
			return
		}
		if err := s.WriteBackup(&bytes.Buffer{}, &logv1.BackupHeader{}); err != nil {
			t.Error(err)
		}
	})
}
