package e2e

import (
	"path/filepath"
	"testing"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/rpc/backup/restic"
	"github.com/blixard/blixard/rpc/backup/sheet"
	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// storedRemote is a directory of projectsArchive. It has the data directory of a cluster that was backed up to each of
// remoteKinds in turn, and for each the sheet KIND.txt, with its values in KIND.json.
const storedRemote = "remote"

var remoteKinds = []string{"s3", "sftp", "rest"}

// storeSheets lets the programs in a directory back up a volume to each kind of target. The targets end with the test.
func storeSheets(t *testing.T, dir, programs string) {
	c := newRemoteCluster(t, dir)
	c.programs = programs
	c.start(1, func(o *options) {
		o.change = func(_ int, n *Node) { n.Program = filepath.Join(programs, "blixard") }
	})
	c.createNamedContent("saved")

	for _, kind := range remoteKinds {
		c.Must(append([]string{"backup", "enable", "-y", "--sheet", c.path(kind + ".txt")}, c.startTarget(kind)...)...)
		putFile(t, c.path(kind+".json"), c.Must("backup", "sheet", "-", "-o", "json"))
	}

	// Otherwise the date would decide whether a later daemon begins a backup.
	c.Must("backup", "disable", "-y")
	c.crash()
}

func newRemoteCluster(t *testing.T, dir string) *Cluster {
	c := newCluster(t)
	c.dir = filepath.Join(dir, storedRemote)
	return c
}

// startTarget starts a server for backups, gives the client its credentials, and returns the arguments of 'backup enable'.
func (c *Cluster) startTarget(kind string) []string {
	write := func(content string) string {
		file := filepath.Join(c.t.TempDir(), "file")
		putFile(c.t, file, content)
		return file
	}

	switch kind {
	case "s3":
		target := backuptest.S3(c.t)
		keys := target.Credentials
		c.env = []string{"AWS_ACCESS_KEY_ID=" + keys.S3AccessKeyId, "AWS_SECRET_ACCESS_KEY=" + keys.S3SecretAccessKey, "AWS_DEFAULT_REGION=us-east-1"}
		return []string{target.Location}
	case "sftp":
		target := backuptest.SFTP(c.t)
		return []string{target.Location, "--ssh-key", write(target.Credentials.SshPrivateKey), "--known-hosts", write(target.Credentials.SshKnownHosts)}
	default:
		const deletesLocks = true
		target := backuptest.AppendOnlyREST(c.t, deletesLocks)
		c.env = []string{"RESTIC_REST_USERNAME=" + target.Credentials.RestUser, "RESTIC_REST_PASSWORD=" + target.Credentials.RestPassword}
		return []string{target.Location, "--target-ca", write(target.Credentials.CaCertificates)}
	}
}

// checkStoredSheets requires that each sheet still has its values, and that the server can decrypt the last credentials.
func checkStoredSheets(t *testing.T, dir string) {
	c := newRemoteCluster(t, dir)
	for _, kind := range remoteKinds {
		parsed, err := sheet.Parse([]byte(c.readStored(kind + ".txt")))
		if err != nil {
			t.Errorf("the sheet for %s: %v", kind, err)
			continue
		}
		if _, err := restic.ParseTarget(parsed.Target); err != nil {
			t.Errorf("the sheet for %s: %v", kind, err)
		}

		want := &blixardv1.RecoverySheet{}
		orPanic(0, protojson.Unmarshal([]byte(c.readStored(kind+".json")), want))
		if !proto.Equal(parsed, want) {
			t.Errorf("the sheet for %s has %v, want %v", kind, parsed, want)
		}
	}

	// The port of the stored target may now belong to another program.
	server := c.Add("--moved")
	server.Wrapper = enterNamespace(netnstest.New(t))
	server.Start().Await()
	c.Leader()
	last := remoteKinds[len(remoteKinds)-1]
	c.checkStoredJSON(c.path(last+".json"), c.Must("backup", "sheet", "-", "-o", "json"))
}

func TestRemoteBackupsOfReleaseAreRestored(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	dir := t.TempDir()
	storeSheets(t, dir, buildPrevious(t))

	for _, kind := range remoteKinds {
		t.Run(kind, func(t *testing.T) {
			c := startEmptyMachine(t)
			c.Must("cluster", "restore", "-y", filepath.Join(dir, storedRemote, kind+".txt"))
			c.awaitRestored()
			c.checkVolumeContent("saved", namedContent("saved"))
		})
	}
}
