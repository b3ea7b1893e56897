package e2e

import (
	"crypto/sha256"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// The processes of the user 65534 get the supplementary group team, which the account lacks.
const (
	nobody = 65534
	team   = 65533
)

// newWorkDir returns a directory of the user 65534 with a file of that user, and with files of root that others can't use.
func newWorkDir(t *testing.T) string {
	if os.Geteuid() != 0 {
		t.Skip("only root can create the files of other users")
	}
	if installed, _ := filepath.Glob("/usr/lib*/*/virtiofsd"); len(installed) == 0 && !fileExists("/usr/libexec/virtiofsd") {
		t.Skip("there is no virtiofsd")
	}
	dir := t.TempDir()
	openDir(t, dir)
	orPanic(0, os.WriteFile(dir+"/own", []byte("own\n"), 0o600))
	orPanic(0, os.WriteFile(dir+"/secret", []byte("secret\n"), 0o660))
	orPanic(0, os.Mkdir(dir+"/closed", 0o700))
	orPanic(0, os.WriteFile(dir+"/program", nil, 0o755))
	orPanic(0, syscall.Chmod(dir+"/program", 0o4755))
	orPanic(0, os.WriteFile(dir+"/team", []byte("team\n"), 0o640))
	orPanic(0, os.Chown(dir+"/team", 0, team))
	orPanic(0, os.Chown(dir+"/own", nobody, nobody))
	orPanic(0, os.Chown(dir, nobody, nobody))
	return dir
}

// tryRights is a script for a guest with newWorkDir as its directory. The script prints what has succeeded.
const tryRights = `try() { name=$1; shift; "$@" >/dev/null 2>&1 && echo $name; }
try read-own cat own; try read-team cat team; try create touch new; try mkdir mkdir -m 777 sub; try fifo mkfifo fifo
try create-as-user setpriv --reuid 7 --regid 7 --clear-groups sh -c ': >sub/new'
try read-secret cat secret; try enter-closed touch closed/new; try give-away chown 5 own; try change-program sh -c 'echo >>program'
try set-uid chmod u+s new; try set-gid chmod g+s new; try device mknod disk b 8 0; try character-device mknod null c 1 3
try whiteout perl -e 'open F, ">a"; exit !!syscall(316, -100, $a = "a", -100, $b = "b", 4)' # renameat2
try create-set-uid perl -e 'sysopen F, "created", 0101, 04755 or exit 1'; true`

// checkRights checks the output of tryRights, and its effects on the host.
func checkRights(t *testing.T, dir, output string, caller uint32) {
	t.Helper()
	want := "read-own read-team create mkdir fifo create-as-user"
	if caller == 0 {
		want += " read-secret enter-closed give-away change-program"
	}
	if got := strings.Join(strings.Fields(output), " "); got != want {
		t.Errorf("the guest of user %d can: %s\nwant: %s", caller, got, want)
	}
	if owner := orPanic(os.Stat(dir + "/new")).Sys().(*syscall.Stat_t).Uid; owner != caller {
		t.Errorf("a new file belongs to %d, want %d", owner, caller)
	}
	for _, entry := range orPanic(os.ReadDir(dir)) {
		info := orPanic(entry.Info())
		if unchanged := entry.Name() == "program" && info.Size() == 0; !unchanged && info.Mode()&(os.ModeSetuid|os.ModeSetgid|os.ModeDevice) != 0 {
			t.Errorf("the guest has left %s with the mode %s", entry.Name(), info.Mode())
		}
	}
}

func TestRunSharesWithRightsOfCaller(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	ofRoot := newWorkDir(t)
	dir := newWorkDir(t)
	c := upForImages(t, 1)
	image := startRegistry(t).Image("debian")
	socket := c.Node(1).Socket()
	c.Must("image", "pull", image)
	as := func(user uint32, args ...string) result {
		cmd := c.Command(t.Context(), args...)
		cmd.Dir = dir
		cmd.Env = []string{"BLIXARD_SERVER=" + socket, "BLIXARD_TIMEOUT=" + bootTimeout.String(), "HOME=" + dir}
		cmd.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: user, Gid: user, Groups: []uint32{team}}}
		return runAndCapture(t, cmd, "")
	}
	must := func(r result) string {
		t.Helper()
		if r.code != 0 {
			t.Fatal(r)
		}
		return r.out
	}
	openDir(t, bin)
	orPanic(0, os.Chmod(c.Node(1).RunDir, 0o755))
	orPanic(0, os.Chmod(strings.TrimPrefix(socket, "unix://"), 0o666)) // as for a member of the group blixard
	checkRights(t, ofRoot, must(as(0, "run", "--rm", "-v", ofRoot+":/work", "-w", "/work", image, "bash", "-c", tryRights)), 0)
	checkRights(t, dir, must(as(nobody, "run", "--rm", "-v", ".:/work", "-w", "/work", image, "bash", "-c", tryRights)), nobody)

	// Only the user can name itself in a share, and the host follows no link that a guest may have created.
	spec := fmt.Sprintf("name: a\nimage: {reference: %q}\nshares: [{tag: a, source: %s, mount_point: /a, user: '0'}]\n", image, dir)
	putFile(t, dir+"/spec.yaml", spec)
	for caller, r := range map[string]result{"another user": as(nobody, "vm", "create", "-f", "spec.yaml"), "a remote admin": c.RunInput(spec, "vm", "create", "-f", "-")} {
		if r.code != failure.ExitDenied || !strings.Contains(r.err, "has the rights of the user 0") {
			t.Errorf("%s shares with root's rights: %v", caller, r)
		}
	}
	must(as(nobody, "run", "--name", "link", "-v", "./sub:/sub", image, "true"))
	orPanic(0, os.RemoveAll(dir+"/sub"))
	orPanic(0, os.Symlink(dir, dir+"/sub"))
	if r := as(nobody, "start", "link"); r.code == 0 || !strings.Contains(r.err, "symbolic links") {
		t.Errorf("a link has replaced the source: %v", r)
	}

	c.Must("user", "update", fmt.Sprint("local/n1/", nobody), "--role", "editor")
	r := as(nobody, "run", "--rm", "-v", "./fresh:/site", image, "touch", "/site/file")
	if r.code != failure.ExitNotRun || !strings.Contains(r.err, "cannot share") || fileExists(dir+"/fresh/file") {
		t.Errorf("a user without the right reach-host: %v", r)
	}
	c.Must("user", "update", fmt.Sprint("local/n1/", nobody), "--role", "admin")

	// Other admins can start the VM, but can't enter or change it. A duplicate does not get the share.
	must(as(nobody, "run", "-d", "--name", "live", "-v", "./kept:/kept", image, "sleep", "1000"))
	for _, args := range [][]string{{"exec", "live", "true"}, {"cp", "live:/kept", dir + "/stolen"}, {"vm", "update", "live", "--set", "shares=[]"},
		{"run", "--volumes-from", "live", image}} {
		for _, r := range []result{as(nobody-2, args...), c.Run(args...)} {
			if r.code == 0 || !strings.Contains(r.err, "has the rights of the user 65534") {
				t.Errorf("another admin runs %v: %v", args, r)
			}
		}
	}
	c.Must("restart", "-t", "0", "live")
	must(as(nobody, "exec", "live", "touch", "/kept/file"))
	c.Must("rm", "-f", "link") // its backups would be incomplete
	c.enableBackups()
	c.Prints([]string{dir + "/kept"}, "backup", "status", "-o", "wide")
	must(as(0, "backup", "restore", "-y", "live", "--name", "restored"))
	must(as(0, "start", "restored"))
	must(as(0, "exec", "restored", "test", "!", "-e", "/kept/file"))
	must(as(0, "vm", "update", "restored", "--now", "--set", fmt.Sprintf("shares=[{tag: a, source: %s/kept, mount_point: /kept, user: '0'}]", dir)))
	must(as(0, "exec", "restored", "test", "-e", "/kept/file"))
	c.Must("rm", "-f", "restored")

	// The VM stays on its host when another one joins, and only its grant is kept.
	c.Add("--role", "host", "--disk", "102400").Start().Join(c.Node(1))
	c.AwaitReady()
	c.Fails(failure.ExitConflict, []string{dir + "/kept on n1"}, "vm", "migrate", "live")
	c.Fails(failure.ExitConflict, []string{"n1"}, "vm", "migrate", "live", "--offline")
	c.Eventually(5*time.Minute, "the grants of deleted VMs are deleted", func() error {
		if grants := orPanic(os.ReadDir(c.Node(1).DataDir + "/host/share-grants")); len(grants) != 1 {
			return fmt.Errorf("%v", grants)
		}
		return nil
	})
	must(as(nobody, "restart", "-t", "0", "live"))
	must(as(nobody, "exec", "live", "test", "-e", "/kept/file"))
}

// The result of a job must come back, also after other machines have joined.
func TestWritablePathIsLiveOrRefused(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	dir := newWorkDir(t) + "/shop"
	work := dir + "/work"
	c := upForImages(t, 2)
	c.importImage("debian:12")
	remote := c.env
	c.env = slices.Concat(c.env, []string{"BLIXARD_SERVER=" + c.Node(2).Socket(), "BLIXARD_TOKEN="})
	putFile(t, dir+"/compose.yaml", "services: {job: {image: 'debian:12', mem_limit: 64m}}")

	const job = "blixard run --rm -m 64m -v ./work:/work debian:12"
	runJob := func(command, input string) {
		t.Helper()
		putFile(t, work+"/in", input)
		if got := c.shellIn(dir, command+" cp /work/in /work/out >&2; cat work/out"); got != input {
			t.Errorf("%s: the result is %q, want %q", command, got, input)
		}
	}
	runJob(job, "first")
	runJob(job, "second")
	runJob("blixard compose run --rm -v ./work:/work job", "third")
	c.expectOutput(`^$`, "volume", "ls", "-q")

	t.Log("a path for which 0.1.0 has made a volume")
	earlier := fmt.Sprintf("local-work-%.6x-%.4x", sha256.Sum256([]byte(work)), sha256.Sum256([]byte(orPanic(os.Hostname()))))
	c.Must("volume", "create", earlier, "--size", "64m")
	run := []string{"run", "--rm", "-v", work + ":/work", "debian:12", "true"}
	t.Log(c.Fails(failure.ExitNotRun, []string{"an earlier run", "-v " + earlier + ":/work", "volume export " + earlier}, run...))
	c.Must("volume", "delete", "--purge", "--yes", earlier)

	t.Log("the default copies of three machines don't apply, and others are refused")
	c.Add("--role", "host", "--disk", "102400").Start().Join(c.Node(1))
	c.AwaitReady()
	runJob(job, "fourth")
	t.Log(c.Fails(failure.ExitNotRun, []string{"survive its host", "--copies 1"}, slices.Insert(slices.Clone(run), 1, "--copies", "2")...))

	t.Log("a client that is not at a host")
	c.env = remote
	c.Must("create", "--name", "idle", "-v", "named:/named", "debian:12")
	waysOut := []string{"cannot share " + work, "add :ro", "volume import NAME " + work, "without --server"}
	t.Log(c.Fails(failure.ExitNotRun, waysOut, run...))
	c.Fails(failure.ExitError, waysOut, "create", "--mount", "type=bind,src="+work+",dst=/work", "debian:12")
	c.Fails(failure.ExitError, waysOut, "compose", "-f", dir+"/compose.yaml", "run", "-v", work+":/work", "job", "true")
	c.Fails(failure.ExitConflict, waysOut, "vm", "update", "idle", "-v", work+":/work")
	c.Fails(failure.ExitConflict, []string{"the volume named is mounted there"}, "vm", "update", "idle", "-v", work+":/named:ro")
	c.expectOutput(`^named\n$`, "volume", "ls", "-q")
}

func TestStartRenewsUploadsOrFails(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := upForImages(t, 2)
	c.importImage("debian:12")
	dir := t.TempDir()
	edit := func(text string) {
		putFile(t, dir+"/site/page", text)
		putFile(t, dir+"/conf", text)
	}
	expect := func(text string) {
		t.Helper()
		c.expectOutput("^"+text+text+"kept\n$", "exec", "web", "cat", "/site/page", "/conf", "/layer")
	}

	edit("1")
	c.shellIn(dir, "blixard run -dt --name web -m 64m --stop-signal KILL -v ./site:/site:ro -v ./conf:/conf:ro debian:12")
	c.Must("exec", "web", "sh", "-c", "echo kept >/layer; sync")
	edit("2")
	c.Must("restart", "web")
	expect("2")
	edit("3")
	c.Must("vm", "update", "web", "--now", "-e", "A=1")
	expect("3")

	t.Log("another user or machine only compares, as for a VM of 0.1.0")
	c.env = append(c.env, "BLIXARD_CONTEXT_DIR="+t.TempDir())
	c.Must("stop", "web")
	c.Must("start", "web")
	edit("4")
	r := c.Fails(failure.ExitPartial, []string{"web keeps its old copy of " + dir + "/site", dir + "/conf"}, "restart", "web")
	t.Log(r)
	expect("3")
	c.Must("stop", "web")
	c.shellIn(dir, regexp.MustCompile(`blixard vm update [^']*`).FindString(r.err))
	edit("5")
	c.Must("start", "web")
	expect("5")

	t.Log("a job gets the present files, but not those behind a new link")
	c.Must("create", "--name", "job", "-m", "64m", "-v", dir+"/conf:/conf:ro", "debian:12", "cat", "/conf")
	edit("6")
	c.expectOutput("^6$", "start", "-a", "job")
	c.shellIn(dir, "echo secret >key; ln -sf key conf")
	if r := c.Fails(failure.ExitPartial, []string{"job keeps its old copy"}, "start", "-a", "job"); r.out != "6" {
		t.Errorf("after a link has replaced the file: %v", r)
	}
	c.shellIn(dir, "rm -r site")
	t.Log(c.Fails(failure.ExitPartial, []string{"this machine does not have that path"}, "restart", "web"))
	expect("5")
}

func TestRunUploadsLocalFilesToAnotherHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := upForImages(t, 1)
	image := startRegistry(t).Image("debian")
	dir := t.TempDir()
	c.Add("--role", "host", "--label", "zone=b", "--disk", "102400").Start().Join(c.Node(1))
	c.AwaitReady()
	putFile(t, dir+"/data/log", "later\n")
	for _, setting := range []string{"first", "changed"} {
		putFile(t, dir+"/app.conf", setting)
		c.expectOutput("^"+setting+"$", "run", "--rm", "--require", "zone=b", "-v", dir+"/app.conf:/etc/app.conf:ro", image, "cat", "/etc/app.conf")
	}
	c.Fails(failure.ExitNotRun, []string{"cannot share", "add :ro"}, "run", "-v", dir+"/app.conf:/etc/app.conf", image)

	// A spec file has such uploads, too, and a backup contains them.
	putFile(t, dir+"/vm.yaml", fmt.Sprintf("name: a\nimage: {reference: %q, args: [sleep, '1000'], files: [{source: ./data, mount_point: /srv}]}\n", image))
	c.Must("vm", "create", "-f", dir+"/vm.yaml")
	c.enableBackups()
	c.Must("backup", "restore", "-y", "a", "--name", "b")
	c.Must("start", "b")
	c.expectOutput(`^later\n$`, "exec", "b", "cat", "/srv/log")
}

func TestLocalFilesAndModulesFollowTheirVM(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := upForImages(t, 2)
	image := startRegistry(t).Image("debian")
	dir := t.TempDir()
	putFile(t, dir+"/page", "page\n")
	orPanic(0, errors.Join(os.Link(dir+"/page", dir+"/copy"), os.Symlink("page", dir+"/link")))
	c.Must("run", "-d", "--name", "a", "--restart", "always", "--init", "-m", "64m", "-v", dir+":/srv:ro", "-v", dir+"/page:/etc/page:ro", image, "sleep", "10000")
	want := ""
	check := func(vm string) { // reads from the disks, and loads a module unless an earlier check has
		t.Helper()
		c.expectScripts(vm, [2]string{`sync; echo 3 >/proc/sys/vm/drop_caches; cat /srv/link /etc/page /steps 2>&-; stat -c %h /srv/copy
			: </dev/net/tun; grep -c ^tun /proc/modules; md5sum /lib/modules/*/modules.dep | wc -l`, "page\npage\n" + want + "2\n1\n1"})
	}
	c.Must("vm", "migrate", "a")
	check("a")
	c.Must("exec", "a", "sh", "-c", "echo saved >/steps; sync")
	want = "saved\n"
	c.Must("snapshot", "create", "a", "saved")
	c.Must("exec", "a", "sh", "-c", "echo later >/steps; sync")
	c.Must("-y", "snapshot", "restore", "saved")
	check("a")
	c.enableBackups()
	for _, args := range [][]string{{"clone", "saved", "b"}, {"clone", "saved", "b", "--with-memory"}} {
		c.Must(append([]string{"vm"}, args...)...)
		check("b")
		c.Must("rm", "-f", "b")
	}
	c.Must("snapshot", "delete", "saved")
	c.Must("rm", "-f", "a")
	c.Must("backup", "restore", "-y", "a")
	check("a")
}

// virtiofsd writes to the memory of an emulated guest without QEMU's knowledge, and that memory may have held another program.
func TestGuestRunsTheProgramsOfItsShare(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	dir := newWorkDir(t)
	for code := range byte(10) {
		orPanic(0, os.WriteFile(fmt.Sprint(dir, "/", code), exitingProgram(code), 0o755))
	}
	c := upForImages(t, 1)
	image := startRegistry(t).Image("debian")

	const script = `for round in {1..5}; do
	for code in $(shuf -i 0-9); do /share/$code; got=$?; [ $got = $code ] || echo "program $code has ended with $got"; done
	echo 1 >/proc/sys/vm/drop_caches
done`
	run := c.Command(t.Context(), "run", "--rm", "--privileged", "-v", dir+":/share", image, "bash", "-c", script)
	run.Env = []string{"BLIXARD_SERVER=" + c.Node(1).Socket(), "BLIXARD_TIMEOUT=" + bootTimeout.String(), "HOME=" + dir}
	if r := runAndCapture(t, run, ""); r.code != 0 || r.out != "" {
		t.Error(r)
	}
}

// exitingProgram returns an ELF file for x86-64 that ends with an exit code. Each page adds that code to a sum.
func exitingProgram(code byte) []byte {
	const (
		address     = 0x400000
		pageSize    = 4096
		pages       = 257 // an exit code is the sum modulo 256
		size        = (pages + 1) * pageSize
		headerSize  = 64
		segmentSize = 56
	)
	header := elf.Header64{
		Ident: [elf.EI_NIDENT]byte{0x7f, 'E', 'L', 'F', byte(elf.ELFCLASS64), byte(elf.ELFDATA2LSB), byte(elf.EV_CURRENT)},
		Type:  uint16(elf.ET_EXEC), Machine: uint16(elf.EM_X86_64), Version: uint32(elf.EV_CURRENT),
		Entry: address + pageSize, Phoff: headerSize, Ehsize: headerSize, Phentsize: segmentSize, Phnum: 1,
	}
	segment := elf.Prog64{Type: uint32(elf.PT_LOAD), Flags: uint32(elf.PF_R | elf.PF_X), Vaddr: address, Filesz: size, Memsz: size}

	program := orPanic(binary.Append(nil, binary.LittleEndian, header))
	program = orPanic(binary.Append(program, binary.LittleEndian, segment))
	program = append(program, make([]byte, size-len(program))...)
	for page := 1; page <= pages; page++ {
		add := []byte{0x83, 0xc7, code}        // add edi, code
		next := []byte{0xe9, 0xf8, 0x0f, 0, 0} // jmp to the next page
		if page == pages {
			next = []byte{0xb8, 60, 0, 0, 0, 0x0f, 0x05} // mov eax, SYS_exit; syscall
		}
		copy(program[page*pageSize:], append(add, next...))
	}
	return program
}
