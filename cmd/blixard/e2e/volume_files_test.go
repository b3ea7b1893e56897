package e2e

import (
	"archive/tar"
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// shellIn runs a script that has to succeed in a directory, with blixard for this cluster, and returns its output.
func (c *Cluster) shellIn(dir, script string) string {
	c.t.Helper()
	cmd := exec.CommandContext(c.t.Context(), "bash", "-e", "-o", "pipefail", "-c", script)
	cmd.Dir = dir
	cmd.Env = append(c.Command(c.t.Context()).Env, "PATH="+bin+":"+os.Getenv("PATH"))
	r := runAndCapture(c.t, cmd, "")
	if r.code != 0 {
		c.t.Fatalf("%s: %v", script, r)
	}
	return r.out
}

func TestVolumeImportAndExport(t *testing.T) {
	t.Parallel()
	guestFiles(t)
	c := upForImages(t, 1)
	dir := t.TempDir()
	c.shellIn(dir, `mkdir -p in/sub && cd in && seq 100000 >a && ln a sub/hard && ln -s /etc/passwd link && mkfifo fifo
		if [ $(id -u) = 0 ]; then chown -h 70:71 . a link; chmod 2750 sub; fi
		chmod 710 . && touch -h -d '2001-02-03 04:05:06.789' . a link sub`)
	hasAttributes := syscall.Setxattr(dir+"/in/a", "user.color", []byte("red"), 0) == nil

	c.shellIn(dir, "blixard volume import data in --size 64MiB && blixard volume export data out")

	const describe = `find . -printf '%p %M %U:%G %n %T@ %l\n' | sort; cksum a`
	want := c.shellIn(dir+"/in", describe)
	if got := c.shellIn(dir+"/out", describe); got != want {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
	if _, err := syscall.Getxattr(dir+"/out/a", "user.color", nil); hasAttributes && err != nil {
		t.Errorf("the attribute is lost: %v", err)
	}
	c.Fails(failure.ExitConflict, []string{"already exists"}, "volume", "export", "data", dir+"/out")
	c.expectOutput(`^$`, "vm", "list", "-o", "name")
}

func TestTransferThatLeavesSomethingOutIsPartial(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	guestFiles(t)
	c := upForImages(t, 1)
	dir := t.TempDir()
	var files bytes.Buffer
	archive := tar.NewWriter(&files)
	textACL := map[string]string{"SCHILY.acl.access": "user::rw-,user:ann:r--,mask::r--"}
	orPanic(0, archive.WriteHeader(&tar.Header{Name: "program", Mode: 0o4755, PAXRecords: textACL}))
	orPanic(0, archive.Close())
	putFile(t, dir+"/in.tar", files.String())

	c.Fails(failure.ExitPartial, []string{"the ACL of"}, "volume", "import", "data", dir+"/in.tar", "--size", "64MiB")
	c.Fails(failure.ExitPartial, []string{"the set-ID bit of"}, "volume", "export", "data", dir+"/out")
	if !fileExists(dir + "/out/program") {
		t.Error("the import or the export has not kept the file")
	}
}

func TestCopiesWithARealGuestNameWhatTheyLeaveOut(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	guestFiles(t)
	c := upForImages(t, 1)
	c.importImage("debian:12")
	dir := t.TempDir()
	putFile(t, dir+"/in/file", "text")
	orPanic(0, syscall.Mknod(dir+"/in/local.sock", syscall.S_IFSOCK|0o600, 0))
	c.Fails(failure.ExitPartial, []string{`the socket "local.sock"`}, "volume", "import", "data", dir+"/in", "--size", "64MiB")

	c.Must("run", "-d", "--name", "db", "-v", "data:/data", "--stop-timeout", "1", "debian:12", "sleep", "10000")
	c.Must("exec", "db", "perl", "-MSocket", "-e", `socket(S, AF_UNIX, SOCK_STREAM, 0); bind(S, pack_sockaddr_un("/data/db.sock")) or die`)
	c.Fails(failure.ExitPartial, []string{`the socket "data/db.sock"`}, "cp", "db:/data", dir+"/out")

	var files bytes.Buffer
	archive := tar.NewWriter(&files)
	orPanic(0, archive.WriteHeader(&tar.Header{Name: "noted", PAXRecords: map[string]string{"SCHILY.xattr.unknown.note": "a"}}))
	orPanic(0, archive.Close())
	r := runAndCapture(t, c.Command(t.Context(), "cp", "-", "db:/data"), files.String())
	if r.code != failure.ExitPartial || !strings.Contains(r.err, `the attribute "unknown.note" of "noted"`) {
		t.Errorf("a copy into the VM: %v", r)
	}

	c.Must("stop", "db")
	c.Fails(failure.ExitPartial, []string{`the socket "db.sock"`}, "volume", "export", "data", dir+"/out.tar")
	if got := c.shellIn(dir, "cat out/file; tar tf out.tar"); got != "text./\nfile\nnoted\n" {
		t.Errorf("the copies have %q", got)
	}
}

// interruptImport sends a signal to an import whose guest is receiving a file, and waits until its VM is gone.
func (c *Cluster) interruptImport(volume string, signal os.Signal) {
	cmd := c.Command(c.t.Context(), "volume", "import", volume, "-", "--replace")
	archive := tar.NewWriter(orPanic(cmd.StdinPipe()))
	orPanic(0, cmd.Start())
	orPanic(0, archive.WriteHeader(&tar.Header{Name: "partial", Size: 1 << 30}))
	orPanic(archive.Write(bytes.Repeat([]byte("x"), 16<<20))) // more than all buffers on the way

	orPanic(0, cmd.Process.Signal(signal))
	if cmd.Wait() == nil {
		c.t.Error("the interrupted import has succeeded")
	}
	c.awaitOutput(`^$`, "vm", "list", "-o", "name")
}

func TestFailedVolumeImportLosesNothing(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	guestFiles(t)
	c := upForImages(t, 1)
	dir := t.TempDir()
	c.shellIn(dir, `echo old >old; echo new >new; seq 6000000 >large; tar cf large.tar large; tar cf new.tar new
		head -c 1024 new.tar >cut.tar; gzip <new.tar | head -c -4 >cut.tgz
		tar cJ old | blixard volume import data - --size 32MiB`)

	c.Fails(failure.ExitConflict, []string{"--replace"}, "volume", "import", "data", dir+"/large.tar")
	c.Fails(failure.ExitError, []string{"not a complete tar"}, "volume", "import", "data", dir+"/cut.tar", "--replace")
	c.Fails(failure.ExitError, []string{"unexpected EOF"}, "volume", "import", "data", dir+"/cut.tgz", "--replace")
	c.Fails(failure.ExitError, []string{"--size"}, "volume", "import", "data", dir+"/large.tar", "--replace")
	c.interruptImport("data", os.Kill)
	if got := c.shellIn(dir, "blixard volume export data - | tar t"); got != "./\nold\n" {
		t.Errorf("after the failures, the volume has %q", got)
	}

	c.shellIn(dir, "blixard volume import data large.tar --replace --size 128MiB && blixard volume export data all.tar.zst")
	c.shellIn(dir, "blixard volume import second all.tar.zst && blixard volume export second all.tgz && tar xOf all.tgz | cmp - large")

	c.interruptImport("shop_data", os.Interrupt)
	c.Fails(failure.ExitNotFound, nil, "volume", "get", "shop_data")
	c.interruptImport("shop_data", os.Kill)
	putFile(t, dir+"/compose.yaml", "{name: shop, services: {db: {image: none, volumes: ['data:/data']}}, volumes: {data: {}}}")
	c.Fails(failure.ExitConflict, []string{"has not finished"}, "deploy", dir, "--dry-run")
	c.Must("volume", "import", "shop_data", dir+"/new.tar")
	c.mustPrint([]string{"becomes a part of the project"}, "deploy", dir, "--dry-run")
}

func TestPlanExplainsCopiedDirectoryAndItsRemediesWork(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	dir := newWorkDir(t) + "/shop"
	c := upForImages(t, 2)
	c.importImage("debian:12")
	remote := c.env
	local := slices.Concat(c.env, []string{"BLIXARD_SERVER=" + c.Node(1).Socket(), "BLIXARD_TOKEN="})
	c.env = local
	const service = "image: 'debian:12', tty: true, stop_signal: KILL, mem_limit: 64m"
	putFile(t, dir+"/compose.yaml", "services: {app: {"+service+", volumes: ['./conf:/conf']}}")
	putFile(t, dir+"/conf/a", "one")

	consequences := []string{"app: ./conf is", "don't reach its volume", "your own backups of it go stale"}
	c.mustPrint(consequences, "deploy", dir, "--copies", "2")
	c.mustPrint(consequences, "deploy", dir)

	putFile(t, dir+"/conf/a", "two")
	r := c.Fails(failure.ExitPartial, []string{"conf/a"}, "deploy", dir)
	volume := regexp.MustCompile(`is in the volume (\S+)`).FindStringSubmatch(r.out)[1]
	c.Fails(failure.ExitConflict, []string{"stop that VM"}, "volume", "export", volume, dir+"/saved")
	c.shellIn(dir, "blixard stop app && blixard volume import "+volume+" conf --replace && blixard deploy && blixard start app")
	c.expectOutput(`^two$`, "exec", "app", "cat", "/conf/a")
	c.Must("deploy", dir, "--dry-run", "--exit-code")

	const live = "services: {app: {%s, volumes: ['./conf:/conf'], %s}, reader: {%[1]s, volumes: ['./conf:/conf:ro'], %[2]s}}"
	putFile(t, dir+"/compose.yaml", fmt.Sprintf(live, service, ""))
	c.mustPrint([]string{"app and reader share", "reader: ./conf is in the volume"}, "deploy", dir)
	putFile(t, dir+"/compose.yaml", fmt.Sprintf(live, service, "x-blixard: {live: [/conf]}"))
	c.env = remote
	c.Fails(failure.ExitUsage, []string{"can't be a live share"}, "deploy", dir)
	c.env = local
	c.Fails(failure.ExitConflict, []string{"in place of the volume"}, "deploy", dir)
	t.Log(c.Must("deploy", dir, "--yes"))
	c.Must("exec", "app", "sh", "-c", "echo three >/conf/b")
	c.expectOutput(`^three\n$`, "exec", "reader", "sh", "-c", "! touch /conf/c && cat /conf/b")
	if !fileExists(dir + "/conf/b") {
		t.Error("the local directory lacks the service's file")
	}
	c.Must("deploy", dir, "--dry-run", "--exit-code")
	c.Fails(failure.ExitConflict, []string{"would return to a volume"}, "project", "rollback", dir)
}

// The cluster has neither image yet, as at each first deploy.
func TestReaderOfAnotherServicesDirectoryGetsAShare(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	dir := newWorkDir(t) + "/shop"
	c := upForImages(t, 1)
	c.env = append(c.env, "BLIXARD_SERVER="+c.Node(1).Socket(), "BLIXARD_TOKEN=")
	putFile(t, dir+"/compose.yaml", "services: {app: {image: a, volumes: ['./data:/data']}, web: {image: w, volumes: ['./data/public:/srv:ro']}}")
	c.mustPrint([]string{"data/public is a live share, because app writes there"}, "deploy", dir, "--dry-run", "--only", "web")
}

// The file is sparse, but the commands pack it, so the test needs 11 GiB of temporary space.
func TestVolumeOfLargeDirectoryHasSpaceForIt(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	c := upForImages(t, 1)
	dir := t.TempDir()
	putFile(t, dir+"/compose.yaml", "{name: shop, services: {db: {image: none, volumes: ['./data:/data']}}}")
	plan := c.shellIn(dir, "mkdir data && truncate -s 10500M data/table && blixard deploy --dry-run 2>&1")
	if !strings.Contains(plan, "21 GiB") {
		t.Errorf("the volume does not have twice the size of its files:\n%s", plan)
	}
}
