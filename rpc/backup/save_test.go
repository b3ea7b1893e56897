package backup_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/rpc/backup/repository"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/rpc/rpctest"
	"github.com/blixard/blixard/vmm/testtier"
)

// letterHost has one volume, in which each piece is filled with a letter. Its token is the content itself.
type letterHost struct {
	content string
	// missesChanges makes the tracking report that nothing has changed.
	missesChanges bool
	// failure ends a capture after its last piece.
	failure error
	// system is the export of each store path. exportFailure ends an export after that, and exports counts them.
	system        string
	exportFailure error
	exports       int
	// shares has the paths that captures have asked for.
	shares []string
}

func (h *letterHost) CaptureDisks(_ context.Context, _ *logv1.Node, req *hostv1.CaptureDisksRequest, receive func(*hostv1.CaptureDisksResponse) error) error {
	for _, volume := range req.Volumes {
		if volume.Share != nil {
			h.shares = append(h.shares, volume.Share.Path)
		}
	}

	parent := req.Volumes[0].ParentToken
	var changed hostv1.PieceSet
	for i := range parent {
		if parent[i] != h.content[i] && !h.missesChanges {
			changed.Add(uint64(i))
		}
	}
	volume := &hostv1.CapturedVolume{
		Uid:     req.Volumes[0].Uid,
		Bytes:   uint64(len(h.content)) * hostv1.PieceBytes,
		Token:   h.content,
		Tracked: parent != "",
		Changed: changed,
	}
	if err := receive(&hostv1.CaptureDisksResponse{Part: &hostv1.CaptureDisksResponse_Volume{Volume: volume}}); err != nil {
		return err
	}

	for i := range volume.Pieces() {
		if volume.IsUnchanged(i) && !req.ReadAll {
			continue
		}
		piece := &hostv1.CapturedPiece{Index: i, Data: bytes.Repeat([]byte{h.content[i]}, hostv1.PieceBytes)}
		if err := receive(&hostv1.CaptureDisksResponse{Part: &hostv1.CaptureDisksResponse_Piece{Piece: piece}}); err != nil {
			return err
		}
	}
	return h.failure
}

func (h *letterHost) CopyClosure(_ context.Context, _ *logv1.Node, _ string, w io.Writer) error {
	h.exports++
	_, err := io.WriteString(w, h.system)
	return errors.Join(err, h.exportFailure)
}

func (*letterHost) Retrieve(context.Context, *cluster.State, *logv1.ArtifactRecord, ...uint64) error {
	return os.ErrNotExist
}

// saveScene is a server with the volume data, and a real repository.
type saveScene struct {
	*backup.Saver
	t      *testing.T
	node   *rpctest.Node
	world  *rpctest.World
	host   *letterHost
	target backuptest.Target
}

func newSaveScene(t *testing.T) *saveScene {
	testtier.SkipUnlessSlow(t)
	t.Parallel()

	node := &rpctest.Node{}
	s := &saveScene{t: t, node: node, world: rpctest.StartCluster(t, rpctest.NoTLS, node), host: &letterHost{content: "abcd"}, target: backuptest.Directory(t)}
	s.world.BootHost(node.ID)
	create := &logv1.CreateVolumeOp{Name: "data", Host: node.Name, Spec: &logv1.VolumeSpec{SizeMib: 2}}
	s.apply(&logv1.Command{Op: &logv1.Command_CreateVolume{CreateVolume: create}})

	s.target.Restic(t, "init")
	repo, err := repository.Open(repository.Config{Target: s.target.Location, Credentials: s.target.Credentials, Dir: t.TempDir()})
	s.must(err)
	t.Cleanup(func() { repo.Close() })
	s.Saver = &backup.Saver{Repository: repo, Hosts: s.host, Keys: node.Server.Keys, Images: backup.ImagesIn(node.Artifacts), Keyring: node.Keyring}
	s.Report = backup.Reporter{Progress: func(uint64) {}, Inventory: func(*logv1.InventoryChange) error { return nil }}
	return s
}

func (s *saveScene) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func (s *saveScene) apply(cmd *logv1.Command) {
	s.t.Helper()
	s.world.Lock()
	defer s.world.Unlock()
	if refusal := s.world.Apply(cmd).GetError(); refusal != nil {
		s.t.Fatal(refusal)
	}
}

func (s *saveScene) volumeTask() corebackup.Task {
	volume := s.world.State.Volume("data")
	return corebackup.Task{Subject: corebackup.Subject{Kind: corebackup.KindVolume, Name: "data", UID: volume.Uid, Volumes: []*logv1.ClusterVolume{volume}}}
}

func (s *saveScene) trySave(task corebackup.Task) (*logv1.BackupResult, error) {
	return s.Save(s.t.Context(), s.world.State, task)
}

func (s *saveScene) save(task corebackup.Task) *logv1.BackupResult {
	s.t.Helper()
	result, err := s.trySave(task)
	s.must(err)
	return result
}

// wantNewest checks the content of the volume's newest backup.
func (s *saveScene) wantNewest(want string) *logv1.SavedVolume {
	s.t.Helper()
	listing, err := s.Repository.List(s.t.Context())
	s.must(err)
	saved := listing.NewestVolume("test", s.world.State.Volume("data").Uid)
	reader := s.Repository.OpenVolume(s.t.Context(), saved)
	defer reader.Close()

	var content []byte
	for part, err := reader.Next(); err != io.EOF; part, err = reader.Next() {
		s.must(err)
		content = append(content, part.GetChunk().GetData()...)
	}
	if got := string(slices.Compact(content)); got != want {
		s.t.Errorf("the newest backup has %.20q, want %q", got, want)
	}
	return saved
}

func TestFailedBackupIsNoParent(t *testing.T) {
	s := newSaveScene(t)
	s.save(s.volumeTask())

	*s.host = letterHost{content: "aXcd", failure: io.ErrUnexpectedEOF}
	if _, err := s.trySave(s.volumeTask()); !errors.Is(err, io.ErrUnexpectedEOF) {
		t.Errorf("the interrupted backup returns %v", err)
	}

	*s.host = letterHost{content: "aXYd"}
	if result := s.save(s.volumeTask()); result.ReadBytes != 2*hostv1.PieceBytes || result.ReadAll {
		t.Errorf("after changes in two pieces: %v", result)
	}
	s.wantNewest("aXYd")
}

func TestReadAllFindsMissedChange(t *testing.T) {
	s := newSaveScene(t)
	task := s.volumeTask()
	task.ReadAll = true
	s.save(task)

	*s.host = letterHost{content: "aXcd"}
	if result := s.save(task); result.MissedChange || !result.ReadAll {
		t.Errorf("after a tracked change: %v", result)
	}

	*s.host = letterHost{content: "aXYd", missesChanges: true}
	if result := s.save(task); !result.MissedChange {
		t.Errorf("after a missed change: %v", result)
	}
	s.wantNewest("aXYd")
}

func TestMissedChangeOutlastsAnUnrecordedResult(t *testing.T) {
	s := newSaveScene(t)
	task := s.volumeTask()
	task.ReadAll = true
	s.save(task)

	// The log orders backups, and a worker adds entries between any two.
	s.world.AnnounceKernel()
	*s.host = letterHost{content: "aXcd", missesChanges: true}
	s.save(task)

	// No result has reached the state, as after the loss of the server.
	if result := s.save(task); !result.MissedChange {
		t.Errorf("the repeated backup returns %v", result)
	}
}

func TestBackupDoesNotBuildOnDamagedParent(t *testing.T) {
	s := newSaveScene(t)
	s.save(s.volumeTask())
	s.target.Restic(t, "forget", "--prune", s.wantNewest("abcd").Snapshot)

	if result := s.save(s.volumeTask()); !result.ReadAll || !strings.Contains(result.Warning, "damaged") {
		t.Errorf("the result is %v", result)
	}
	s.wantNewest("abcd")
}

func TestHostCannotSendMoreThanTheVolume(t *testing.T) {
	s := newSaveScene(t)
	s.host.content = "abcdefgh"
	if _, err := s.trySave(s.volumeTask()); err == nil || !strings.Contains(err.Error(), "has only 2 MiB") {
		t.Errorf("the backup of 4 MiB returns %v", err)
	}
}

func TestUndecryptableSecretFailsTheBackup(t *testing.T) {
	s := newSaveScene(t)
	lostKeyring := hostkey.NewKeyring(t.TempDir())
	s.must(lostKeyring.EnsureSecret())
	sealed, err := lostKeyring.Seal(hostkey.SecretLabel("password"), []byte("hunter2"))
	s.must(err)
	s.apply(&logv1.Command{Op: &logv1.Command_PutSecret{PutSecret: &logv1.PutSecretOp{Name: "password", Encrypted: sealed}}})

	_, err = s.trySave(corebackup.Task{Subject: corebackup.Subject{Kind: corebackup.KindCluster}})
	if err == nil || !strings.Contains(err.Error(), "secret create --replace password") {
		t.Errorf("the backup returns %v", err)
	}
	if listing, err := s.Repository.List(t.Context()); err != nil || !listing.HasCluster("test") || !listing.Backups[0].Incomplete {
		t.Errorf("the rest of the state is not saved as an incomplete backup: %v", err)
	}
}

func TestLockedPruningFailsOnlyIfItLasts(t *testing.T) {
	s := newSaveScene(t)
	s.save(s.volumeTask())
	s.save(s.volumeTask()) // the cluster has no retention, so it keeps only one

	other := exec.Command("restic", "--no-cache", "--repo", s.target.Location, "backup", "--stdin")
	other.Env = []string{"RESTIC_PASSWORD=" + s.target.Credentials.Password}
	input, err := other.StdinPipe()
	s.must(err)
	s.must(other.Start())
	defer other.Wait()
	defer input.Close()
	input.Write(make([]byte, 1<<20)) // returns when restic reads, which is after it has locked

	pruneAfter := func(days int) (*logv1.BackupResult, error) {
		return s.Prune(t.Context(), s.world.State, corebackup.Clock{Now: time.Now().AddDate(0, 0, days).Unix()})
	}
	if result, err := pruneAfter(1); err != nil || !strings.Contains(result.Warning, "locked") {
		t.Errorf("after a day: %v, %v", result, err)
	}
	if _, err := pruneAfter(3); !errors.Is(err, restic.ErrLocked) {
		t.Errorf("after three days: %v", err)
	}
}

func TestBackupsOfVMAndClusterHaveSecretAndShareImage(t *testing.T) {
	s := newSaveScene(t)
	s.must(s.node.Keyring.EnsureSecret())
	sealed, err := s.node.Keyring.Seal(hostkey.SecretLabel("password"), []byte("hunter2"))
	s.must(err)
	s.apply(&logv1.Command{Op: &logv1.Command_PutSecret{PutSecret: &logv1.PutSecretOp{Name: "password", Encrypted: sealed}}})
	kernel := s.world.AnnounceKernel()
	s.apply(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{Name: "db", Spec: &blixardv1.VMSpec{
		Source:  &blixardv1.VMSpec_Boot{Boot: &blixardv1.BootImage{Kernel: kernel}},
		Volumes: []*blixardv1.VolumeMount{{Volume: "data"}},
		Secrets: []*blixardv1.SecretMount{{Secret: "password"}},
	}}}})
	vm := s.world.State.VM("db")
	task := corebackup.Task{Subject: corebackup.Subject{Kind: corebackup.KindVM, Name: "db", UID: vm.Uid, VM: vm, Volumes: s.world.State.HeldVolumes(vm)}}

	// No node has the kernel's file yet. That is a failure, but the volume is saved.
	if _, err := s.trySave(task); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("without the kernel: %v", err)
	}
	s.wantNewest("abcd")

	s.must(s.node.Artifacts.Put(t.Context(), strings.NewReader("kernel"), kernel.Digest, kernel.SizeBytes))
	manifest, err := s.Repository.Manifest(t.Context(), s.save(task).BackupId)
	s.must(err)
	if string(manifest.Secrets[0].Value) != "hunter2" || manifest.Images[0].Digest != kernel.Digest || manifest.Networks[0].Name != "default" {
		t.Errorf("the manifest is %v", manifest)
	}

	result := s.save(corebackup.Task{Subject: corebackup.Subject{Kind: corebackup.KindCluster}})
	if result.StoredBytes != 0 {
		t.Errorf("the kernel was stored again: %v", result)
	}
	file, lines, err := s.Repository.ReadCluster(t.Context(), result.BackupId)
	s.must(err)
	_, state, err := cluster.ReadBackup(bytes.NewReader(file))
	s.must(err)
	keyring := hostkey.NewKeyring(t.TempDir())
	s.must(keyring.AddSecrets(lines))
	if value, err := keyring.Open(hostkey.SecretLabel("password"), state.Secret("password").Encrypted); string(value) != "hunter2" {
		t.Errorf("a new machine can't decrypt the secret: %v", err)
	}

	// The repository loses its data, and still lists the image.
	packs, _ := filepath.Glob(s.target.Location + "/data/*/*")
	for _, pack := range packs {
		s.must(os.Remove(pack))
	}
	s.target.Restic(t, "rebuild-index")
	s.save(corebackup.Task{Subject: corebackup.Subject{Kind: corebackup.KindCluster}, ReadAll: true})
	if image := s.target.Restic(t, "dump", "--tag", "sha256="+kernel.Digest, "latest", "/image"); image != "kernel" {
		t.Errorf("after a backup that reads all, the image is %q", image)
	}
}
