package e2e

import (
	"archive/tar"
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/testtier"
)

// expectScripts runs shell scripts in a VM. The output of each must match its pattern completely.
func (c *Cluster) expectScripts(vm string, scripts ...[2]string) {
	c.t.Helper()
	for _, s := range scripts {
		if r := c.Run("exec", vm, "bash", "-c", "exec 2>&1; "+s[0]); !regexp.MustCompile(`^(?s:` + s[1] + `)\n$`).MatchString(r.out) {
			c.t.Errorf("%s\n got %q %s\nwant %s", s[0], r.out, r.err, s[1])
		}
	}
}

// awaitOutput repeats a command until its output matches a pattern.
func (c *Cluster) awaitOutput(pattern string, args ...string) {
	c.t.Helper()
	c.Eventually(bootTimeout, pattern, func() error {
		if r := c.Run(args...); !regexp.MustCompile(pattern).MatchString(r.out) {
			time.Sleep(time.Second / 2)
			return fmt.Errorf("%v", r)
		}
		return nil
	})
}

// seededImage has a health check, and a directory /seed with more than bytes.
func seededImage() testImage {
	i := idleImage(v1.Config{Healthcheck: &v1.HealthConfig{
		Test: []string{"CMD-SHELL", "cat /ready"}, Interval: 2 * time.Second, Retries: 1,
	}})
	then := time.Unix(1e9, 0)
	i.entries = []tar.Header{
		{Name: "seed/", Typeflag: tar.TypeDir, Mode: 0o750, Uid: 7, ModTime: then},
		{Name: "seed/a", Mode: 0o4755, Uid: 7, ModTime: then, PAXRecords: map[string]string{
			"SCHILY.xattr.security.capability": "\x01\x00\x00\x02\x00\x20" + string(make([]byte, 14)), "SCHILY.xattr.user.note": "kept"}},
		{Name: "seed/b", Typeflag: tar.TypeLink, Linkname: "seed/a"},
		{Name: "seed/fifo", Typeflag: tar.TypeFifo, Mode: 0o620, ModTime: then},
		{Name: "seed/link", Typeflag: tar.TypeSymlink, Linkname: "a", Mode: 0o777, ModTime: then},
	}
	return i
}

// The files of seededImage, and a script that prints the sizes of two attributes. 191 is getxattr.
const (
	statSeed   = `stat -c '%n %A %h %u %Y' a b fifo link`
	seedFiles  = "a -rwsr-xr-x 2 7 1000000000\nb -rwsr-xr-x 2 7 1000000000\nfifo prw--w---- 1 0 1000000000\nlink lrwxrwxrwx 1 0 1000000000"
	attributes = `perl -e 'print syscall(191, $f = "a", $n = $_, 0, 0), "\n" for qw(security.capability user.note)'`
)

func TestGuestResemblesContainer(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("seeded", seededImage())
	c := upForImages(t, 1)
	c.Must("run", "-d", "--name", "box", "--restart", "always", "-m", "256m", "-v", "data:/seed", image)
	c.expectScripts("box",
		[2]string{`test "$(hostname -i)" = $(hostname -I | cut -d' ' -f1) && id && grep Groups /proc/1/status`, `uid=0\(root\) .*\nGroups:\s0 `},
		[2]string{`ls /.dockerenv; readlink /etc/mtab /dev/core; stat -fc %T /dev/mqueue; df -k --output=size /dev/shm`, `/.dockerenv\n/proc/mounts\n/proc/kcore\nmqueue\n.*65536`},
		[2]string{`ulimit -n; ulimit -u; ulimit -c; tr '\0' '\n' </proc/1/environ | cut -d= -f1 | sort | xargs`, "1048576\nunlimited\nunlimited\nHOME HOSTNAME PATH"},
		[2]string{`cd /seed; stat -c '%a %u %Y' .; ` + statSeed + "; " + attributes, "750 7 1000000000\n" + seedFiles + "\n20\n4"},
		[2]string{`perl -e '$a = "x"; $a x= 256 << 20; print length $a, "\n"'`, "268435456"},
		// The kernel asks for modules by a file system (165 is mount), a device and a kind of socket.
		[2]string{`perl -e 'syscall(165, $s = "none", $d = "/mnt", $t = "binfmt_misc", 0, 0); open(F, "/dev/net/tun"); socket(S, 16, 3, 12)'
			cut -d' ' -f1 /proc/modules | head -3 | xargs`, "nfnetlink tun binfmt_misc"},
		[2]string{`grep -c /wireguard.ko: /lib/modules/$(uname -r)/modules.dep`, "1"},
	)
	checkCopyKeepsMetadata(c)

	c.awaitOutput(`box .*\(unhealthy\)`, "ps")
	c.expectOutput(`Unhealthy: .*exit code 1: cat: /ready: No such file`, "vm", "get", "box")
	c.Must("exec", "box", "touch", "/ready")
	c.awaitOutput(`box .*\(healthy\)`, "ps")
	if vm, _ := c.VM("box"); vm.Status.Attempt != 1 {
		t.Errorf("the health check has restarted the VM: %v", vm.Status)
	}

	c.Must("vm", "update", "box", "--set", "restart_policy=never")
	c.Run("exec", "box", "sh", "-c", "echo journal >/seed/file; sync /seed/file; echo o >/proc/sysrq-trigger; sleep 1000")
	c.Must("rm", "-f", "box")
	checkFlagsAndVolumeAfterCrash(c, image)

	c.Must("run", "-d", "--name", "small", "-m", "16m", "--no-healthcheck", image, "sh", "-c", "echo fits; tail /dev/zero")
	c.awaitOutput(`small .*137.*out of memory`, "ps", "-a")
	c.expectOutput(`OutOfMemory: .*lack of memory(?s:.*)16Mi for the program`, "vm", "get", "small")
	c.expectOutput(`fits`, "logs", "small")
}

func checkCopyKeepsMetadata(c *Cluster) {
	dir := filepath.Join(c.t.TempDir(), "copy")
	c.Must("exec", "box", "sh", "-c", "truncate -s 8M /seed/sparse; mknod /seed/null c 1 3")
	r := c.Run("cp", "-a", "box:/seed", dir)
	if r.code != failure.ExitPartial || !strings.Contains(r.err, `the device "seed/null" was not`) || !strings.Contains(r.err, `"security.capability" of "seed/a" was not`) {
		c.t.Errorf("cp from the VM: %v", r)
	}
	if st := orPanic(os.Stat(dir + "/sparse")).Sys().(*syscall.Stat_t); st.Blocks > 8 || fileExists(dir+"/null") {
		c.t.Errorf("the sparse file has %d blocks, or the device was copied", st.Blocks)
	}
	c.Must("cp", "-a", dir, "box:/back")
	c.expectScripts("box", [2]string{"cd /back; " + statSeed + "; stat -c '%s %b' sparse; " + attributes,
		strings.ReplaceAll(seedFiles, "rws", "rwx") + "\n8388608 0\n-1\n4"})
}

func checkFlagsAndVolumeAfterCrash(c *Cluster, image string) {
	digest := func() string {
		sum := sha256.New()
		for _, path := range orPanic(filepath.Glob(filepath.Join(c.Node(1).DataDir, "host", "volumes", "*", "disk*"))) {
			if strings.Contains(path, bootspec.WritableLayerDisk) {
				continue
			}
			f := orPanic(os.Open(path))
			orPanic(io.CopyN(sum, f, 16<<20)) // has the superblock, which a replay of the journal changes
			f.Close()
		}
		return fmt.Sprintf("%x", sum.Sum(nil))
	}
	before := digest()
	c.Must(append(strings.Fields(`run -d --name flags -t -u nobody -v data:/data:ro --hostname box --domainname example.test --add-host db:192.0.2.7
		--dns 192.0.2.53 --dns-search example.test --dns-option ndots:2 --tmpfs /fast --tmpfs /run:exec,size=4m,mode=707 --read-only --shm-size 10m
		--ulimit nofile=100:200 --init --group-add audio --sysctl net.core.somaxconn=777 --cap-drop ALL --cap-add CHOWN --security-opt no-new-privileges
		--health-cmd true --health-interval 1s`), image, "bash", "-c", "trap 'exit 5' USR1; (sleep 0.1 &); sleep 1000 & wait")...)
	c.expectScripts("flags",
		[2]string{`hostname; hostname -f; cat /etc/hostname; echo $HOSTNAME; getent hosts db; cat /etc/resolv.conf`,
			`box\nbox.example.test\nbox\nbox\n192.0.2.7 +db\nnameserver 192.0.2.53\nsearch example.test\noptions ndots:2`},
		[2]string{`for d in /tmp /fast /run /dev/shm; do cp /bin/true $d 2>&- && { $d/true 2>&-; echo $d $?; }; done`, "/fast 126\n/run 0\n/dev/shm 126"},
		[2]string{`df -k --output=size /run /dev/shm | tail -2 | xargs; stat -c %a /fast /run; cat /proc/sys/net/core/somaxconn; id -G`, "4096 10240\n1777\n707\n777\n65534 29"},
		[2]string{`read main _ </proc/$(grep -ls 'trap .exit 5' /proc/[0-9]*/cmdline | sort -V | sed -n 2p | cut -d/ -f3)/stat
			for p in $main self; do grep -h 'open files' /proc/$p/limits; grep -h 'CapBnd\|NoNew' /proc/$p/status; done | xargs`,
			`(Max open files 100 200 files CapBnd: 0+1 NoNewPrivs: 1 ?){2}`},
		[2]string{`sleep 1; cat /proc/1/comm; grep -ls zombie /proc/[0-9]*/status; stat -c %t /dev/console; grep ' /data ' /proc/mounts`, `blixard-init\n88\n\S+ /data ext4 ro,\S+ 0 0`},
	)
	c.expectOutput(`^journal\r?\n$`, "exec", "-u", "7", "flags", "cat", "/data/file")
	c.awaitOutput(`flags .*\(healthy\)`, "ps")
	c.Run("exec", "flags", "sh", "-c", "kill -USR1 1")
	c.awaitOutput(`flags .*Exited \(5\)`, "ps", "-a")
	if after := digest(); after != before || after == fmt.Sprintf("%x", sha256.Sum256(nil)) {
		c.t.Errorf("the read-only volume had the digest %s, and has %s", before, after)
	}
}

func TestFullWritableLayerCanBeCleanedUp(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("seeded", seededImage())
	c := upForImages(t, 1)
	c.Must("volume", "create", "blank", "--size", "1g")
	c.Must("run", "-d", "--name", "full", "--size", "100m", "--no-healthcheck", "-v", "blank:/seed:ro", image)
	c.expectScripts("full",
		[2]string{"cd /seed; " + statSeed + "; touch new", seedFiles + "\n.*Read-only file system"},
		[2]string{`rm /etc/hosts; mkdir -p /etc/hosts/a; head -c 200k /dev/zero >/small; cat /dev/zero >/big; sync; cat /dev/zero >>/big`, ".*No space left on device"})
	c.Must("vm", "restart", "full")
	c.expectScripts("full",
		[2]string{`rm /small && sync && echo again >/small && rm /big /bin/yes && cat /small`, "again"},
		[2]string{`mkdir /many; cd /many; perl -e '1 while open F, ">", ++$i; print "$!\n"'; df --output=iavail / | tail -1`, `No space left on device\n *0`})
	c.Must("vm", "restart", "full")
	c.expectScripts("full", [2]string{`rm /many/1 && touch /file && echo writable`, "writable"})
	if r := c.Run("logs", "full"); !regexp.MustCompile(`(?m)^blixard: warning: .*/etc/hosts`).MatchString(r.err) {
		t.Errorf("the log lacks the warning: %v", r)
	}

	// A client that does not ask for the marks of standard error gets none.
	stream := orPanic(c.Client().API.VM.StreamVMLogs(testContext(t), &blixardv1.StreamVMLogsRequest{Name: "full"}))
	defer stream.Close()
	var log []byte
	for stream.Receive() {
		log = append(log, stream.Msg().Data...)
	}
	if !regexp.MustCompile(`(?m)^blixard: warning: `).Match(log) {
		t.Errorf("the unmarked log lacks the warning: %q, %v", log, stream.Err())
	}
}

// The last size needs memory above 4 GiB in the guest's address space, and therefore a bounce buffer.
func TestProgramGetsItsMemory(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Image("debian")
	c := upForImages(t, 1)
	for _, mib := range []string{"64", "256", "3400"} {
		c.expectOutput("^"+mib+"\n$", "run", "--rm", "-m", mib+"m", image, "perl", "-e", `$a = "x"; $a x= `+mib+` << 20; print length($a) >> 20, "\n"`)
	}
}

func TestGuestHasTheSearchDomainsOfItsHost(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	m := newTestbed(t).On("n1")
	putFile(t, m.home+"/resolv.conf", "nameserver 127.0.0.1\nsearch corp.test lan.test\n")
	m.MustShell("unshare --mount sh -c 'mount --bind resolv.conf /etc/resolv.conf && blixard cluster init'")
	m.env = append(m.env, "BLIXARD_TIMEOUT="+bootTimeout.String())
	m.importImage("debian")
	m.expectOutput(`\nsearch default.blixard.internal corp.test lan.test\n`, "run", "--rm", "debian", "cat", "/etc/resolv.conf")
	m.expectOutput(`\nsearch own.test\n`, "run", "--rm", "--dns-search", "own.test", "debian", "cat", "/etc/resolv.conf")
}
