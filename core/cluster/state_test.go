package cluster

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"math/bits"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestChangeNamesItsRecord(t *testing.T) {
	s := resourcesScene(t)
	subjectsOf := func(c *Change) (list []string) {
		for kind, name := range map[string]func() (string, bool){"VM": c.VM, "key": c.HostKey, "volume": c.Volume, "artifact": c.Artifact, "snapshot": c.Snapshot} {
			if name, ok := name(); ok {
				list = append(list, kind+" "+name)
			}
		}
		if id, ok := c.Node(); ok || id != 0 {
			list = append(list, fmt.Sprint("node ", id, ok))
		}
		return list
	}
	digest := fileNamed("1").Digest
	for _, step := range []struct {
		op   proto.Message
		want []string
	}{
		{hostKeyOp("web", "public"), []string{"key web"}},
		{&logv1.DeleteVolumeOp{Name: "data"}, []string{"volume data"}},
		{&logv1.DeleteImageOp{Name: "web"}, []string{"artifact " + digest}},
		{&logv1.DeleteSnapshotOp{Name: "snap"}, []string{"snapshot snap", fmt.Sprint("node ", s.id("ant"), true)}},
		{&logv1.PowerOp{Name: "web"}, []string{"VM web", fmt.Sprint("node ", s.id("ant"), true)}},
	} {
		s.apply(step.op)
		var got []string
		for _, c := range s.changes {
			got = append(got, subjectsOf(&c)...)
		}
		wantValues(t, got, step.want...)
	}
}

// A copy that receives only the changes, as the disk does, equals the state.
func TestChangesAndHashFollowTheRecords(t *testing.T) {
	s := resourcesScene(t)
	disk := map[string]*logv1.Record{}
	hashes := map[uint64]bool{}
	for _, r := range s.Encode().Records {
		disk[string(r.Key)] = r
	}
	for _, op := range []proto.Message{createCmd("db", onHost("cat", imageSpec())), &logv1.DeleteVMOp{Name: "db"}, &logv1.DeleteNetworkOp{Name: "lan"}, &logv1.PlaceOp{}} {
		s.accept(op)
		for _, c := range s.changes {
			wantEqual(t, c.Index, s.index)
			if c.Value() != nil {
				disk[c.Key] = &logv1.Record{Key: []byte(c.Key), Value: c.Value()}
				continue
			}
			wantEqual(t, disk[c.Key] != nil, true)
			delete(disk, c.Key)
		}
		loaded := loadRecords(t, slices.Collect(maps.Values(disk)))
		wantProto(t, loaded.Encode(), s.Encode())
		wantValues(t, []uint64{s.ReadOnlyCopy().Hash(), s.Hash()}, loaded.Hash(), loaded.Hash())
		wantEqual(t, hashes[s.Hash()], false)
		hashes[s.Hash()] = true
	}
	wantEqual(t, testing.AllocsPerRun(1, func() { s.Hash() }), 0) // the hash is maintained, not recomputed
}

// Several goroutines may read a frozen state.
func TestFrozenStateIsNeverWritten(t *testing.T) {
	s := New()
	wantEqual(t, s.ReadOnlyCopy().Hash(), 0) // an empty sum
	s.Apply(5, 2, nil)
	frozen := s.ReadOnlyCopy()
	frozen.Hash()
	wantEqual(t, frozen.hashing, false)
	wantValues(t, []int{len(frozen.Changes()), len(s.Changes()), len(s.Changes())}, 0, 1, 0)
	s.Apply(6, 2, nil)
	wantEqual(t, frozen.Revision(), 5)
}

// The hashes of records are added up, so differences must not cancel each other.
func TestEachBitOfARecordAffectsEachBitOfItsHash(t *testing.T) {
	const (
		samples  = 400
		keyBytes = 3
	)
	hash := func(b []byte) uint64 { return record.Hash(string(b[:keyBytes]), b[keyBytes:]) }
	for _, size := range []int{keyBytes + 16, keyBytes + 15} {
		flips := make([][64]int, 8*size)
		for i := range samples {
			random := sha256.Sum256(fmt.Append(nil, i))
			b := random[:size]
			for in := range flips {
				before := hash(b)
				b[in/8] ^= 1 << (in % 8)
				for changed := before ^ hash(b); changed != 0; changed &= changed - 1 {
					flips[in][bits.TrailingZeros64(changed)]++
				}
			}
		}
		for in, counts := range flips {
			if slices.Min(counts[:]) < samples/3 || slices.Max(counts[:]) > samples*2/3 {
				t.Fatalf("bit %d of %d bytes flips the bits of the hash %v times in %d", in, size, counts, samples)
			}
		}
	}
	wantEqual(t, record.Hash("ab", []byte("c")) == record.Hash("a", []byte("bc")), false)
}
