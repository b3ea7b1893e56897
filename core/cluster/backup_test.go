package cluster

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"google.golang.org/protobuf/encoding/protodelim"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func TestBackupContainsTheExactState(t *testing.T) {
	s := resourcesScene(t)
	_, state, err := ReadBackup(bytes.NewReader(s.takeBackup()))
	if err != nil {
		t.Fatalf("got the error %v, want the state", err)
	}
	wantProto(t, state.Encode(), s.Encode())
	wantThat(t, "the hash of the state", state.Hash(), s.Hash())
}

// smallBackup returns a short file, because the cost of damaging each byte grows with the square of its size.
func smallBackup(t *testing.T) []byte { return singleNodeScene(t).takeBackup() }

func wantIncompleteBackup(t *testing.T, what string, file []byte) {
	t.Helper()
	_, state, err := ReadBackup(bytes.NewReader(file))
	if !errors.Is(err, ErrBackup) {
		t.Fatalf("%s: got the error %v, want %v", what, err, ErrBackup)
	}
	if state != nil {
		t.Fatalf("%s: got a state beside the error, want none", what)
	}
}

func TestTruncatedBackupIsRefused(t *testing.T) {
	whole := smallBackup(t)
	for n := range whole {
		wantIncompleteBackup(t, fmt.Sprintf("the first %d of %d bytes", n, len(whole)), whole[:n])
	}
}

func TestExtendedBackupIsRefused(t *testing.T) {
	wantIncompleteBackup(t, "one more byte", append(smallBackup(t), 0))
}

func TestBackupWithAFlippedBitIsRefused(t *testing.T) {
	whole := smallBackup(t)
	for i := range whole {
		for bit := range 8 {
			damaged := bytes.Clone(whole)
			damaged[i] ^= 1 << bit
			if _, _, err := ReadBackup(bytes.NewReader(damaged)); err == nil {
				t.Fatalf("with bit %d of byte %d flipped: got no error, want one", bit, i)
			}
		}
	}
}

func TestServerWithoutVMsRestoresCluster(t *testing.T) {
	s := nixScene(t)
	node := &logv1.AddNodeOp{Name: "witness", Address: "witness:1", Server: true, MaxClusterVersion: s.Settings().GetClusterVersion()}
	s.accept(node)
	id := s.NodeByName("witness").Id
	wantAccepted(t, s.apply(&logv1.RestoreOp{NodeId: id, Node: node}))
	if n := s.Node(id); n.GetHost() != nil || n.GetServer() != logv1.ServerState_SERVER_STATE_JOINING {
		t.Error(n)
	}
}

func TestBackupHeaderDescribesTheState(t *testing.T) {
	s := resourcesScene(t)
	s.runVM("db", imageSpec())
	var file bytes.Buffer
	given := &logv1.BackupHeader{Version: "v"}
	wantEqual(t, s.WriteBackup(&file, given), nil)
	wantProto(t, given, &logv1.BackupHeader{Version: "v"})
	header, _, err := ReadBackup(&file)
	wantEqual(t, err, nil)
	wantProto(t, header, &logv1.BackupHeader{
		Version: "v", ClusterId: "c", Generation: 7, Revision: s.index, ClusterVersion: s.Settings().ClusterVersion, Records: uint64(len(s.Encode().Records)), Vms: 2,
		Nodes: []*logv1.Node{
			{Id: FirstID, Name: "server", Address: "server:1", Server: s.Node(FirstID).Server},
			{Id: s.id("ant"), Name: "ant", Address: "ant:1"}, {Id: s.id("bee"), Name: "bee", Address: "bee:1"},
		},
	})
}

// failingWriter fails once, after a number of successful writes.
type failingWriter struct{ successes int }

func (w *failingWriter) Write(p []byte) (int, error) {
	w.successes--
	if w.successes == -1 {
		return 0, io.ErrClosedPipe
	}
	return len(p), nil
}

func TestWriteBackupReturnsEveryWriteError(t *testing.T) {
	s := resourcesScene(t)
	for n := 0; ; n++ {
		w := &failingWriter{n}
		err := s.WriteBackup(w, &logv1.BackupHeader{Version: strings.Repeat("v", 5000)})
		if w.successes >= 0 {
			return
		}
		wantEqual(t, err, io.ErrClosedPipe)
	}
}

func TestReadBackupNamesTheDamage(t *testing.T) {
	file := func(messages ...proto.Message) string {
		b := bytes.NewBufferString(BackupMagic)
		for _, m := range messages {
			_, err := protodelim.MarshalTo(b, m)
			wantEqual(t, err, nil)
		}
		return b.String()
	}
	summed := func(s string) string { return fmt.Sprintf("%s%s", s, sha256.Sum256([]byte(s))) }
	header := func(cluster string, revision, records uint64) *logv1.BackupHeader {
		return &logv1.BackupHeader{ClusterId: cluster, Revision: revision, Records: records}
	}
	meta := &logv1.Record{Key: []byte(metaKey), Value: logv1.Encode(&logv1.Meta{ClusterId: "c", Applied: 9})}
	const (
		damaged  = "this is not a complete backup: "
		mismatch = "the header does not match the records"
	)
	for content, want := range map[string]string{
		"blixard backup 3\n":                   damaged + "the file does not begin with the header of this version",
		"blixard backup\n":                     damaged + "the file does not begin with the header of this version",
		"blixard backup 12\n":                  ErrBehind.Error() + ": the backup has format 12",
		file():                                 damaged + "decode the header: the file ends here",
		file() + "\x01\xff":                    damaged + "decode the header: proto",
		file(header("c", 9, 3), meta) + "\x05": damaged + "decode record 2 of 3: the file ends here",
		file(header("c", 9, 1), meta):          damaged + "the checksum does not match the content",
		summed(file(header("d", 9, 1), meta)):  damaged + mismatch,
		summed(file(header("c", 8, 1), meta)):  damaged + mismatch,
		summed(file(header("", 0, 0))):         damaged + mismatch,
		summed(file(header("c", 9, 2), &logv1.Record{Key: []byte("future")}, meta)): ErrBehind.Error() + `: the state has a record "future" that this version does not support`,
	} {
		if _, _, err := ReadBackup(strings.NewReader(content)); err == nil || !strings.HasPrefix(err.Error(), want) {
			t.Errorf("%q: got %v, want %s", content, err, want)
		}
	}
}

func TestBackupFromBrokenStreamIsReportedAsTruncated(t *testing.T) {
	for _, end := range []error{io.EOF, io.ErrUnexpectedEOF} {
		stream := io.MultiReader(strings.NewReader(BackupMagic), iotest.ErrReader(fmt.Errorf("receive: %w", end)))
		if _, _, err := ReadBackup(stream); !errors.Is(err, ErrBackup) || !strings.HasSuffix(err.Error(), "the file ends here") {
			t.Errorf("%v: got %v", end, err)
		}
	}
}

func TestBackupMagicHasTheFormat(t *testing.T) {
	wantEqual(t, BackupMagic, fmt.Sprintf("blixard backup %d\n", BackupFormat))
}
