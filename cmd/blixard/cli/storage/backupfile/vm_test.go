package backupfile

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A backup of a VM that is cut off anywhere, or has any bit flipped, is refused.
func TestDamagedVMBackupIsRejected(t *testing.T) {
	var file bytes.Buffer
	w, err := NewWriter(&file, &blixardv1.VMBackup{Name: "web", Disks: []*blixardv1.VMBackupDisk{{Disk: "data"}}})
	for _, p := range []*blixardv1.DiskData{
		{Part: &blixardv1.DiskData_Header{Header: &blixardv1.DiskHeader{SizeBytes: 1 << 20, ContentBytes: 1 << 20}}},
		{Part: &blixardv1.DiskData_Chunk{Chunk: &blixardv1.DiskChunk{Offset: 4096, Data: []byte("abc")}}},
		{Part: &blixardv1.DiskData_End{End: &blixardv1.DiskEnd{ChunkCount: 1, Sha256: make([]byte, 32)}}},
	} {
		err = errors.Join(err, w.WriteDiskPart(p))
	}
	if err = errors.Join(err, w.WriteTrailer()); err != nil {
		t.Fatal(err)
	}
	whole := file.Bytes()
	if h, err := VerifyVM(bytes.NewReader(whole)); err != nil || h.GetName() != "web" {
		t.Fatal(h, err)
	}
	refused := func(what string, b []byte) {
		t.Helper()
		if _, err := VerifyVM(bytes.NewReader(b)); !errors.Is(err, ErrIncomplete) {
			t.Fatalf("%s: %v", what, err)
		}
	}
	for n := range whole {
		refused(fmt.Sprintf("%d of %d bytes", n, len(whole)), whole[:n])
	}
	refused("a byte more", append(bytes.Clone(whole), 0))
	for bit := range len(whole) * 8 {
		b := bytes.Clone(whole)
		b[bit/8] ^= 1 << (bit % 8)
		refused(fmt.Sprintf("bit %d is flipped", bit), b)
	}
}
