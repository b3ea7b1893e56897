package e2e

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sys/unix"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/testtier"
)

// The parts share a cluster, because its first image costs a test boot of the kernel.
func TestEditorPreparesNothingForAnAdmin(t *testing.T) {
	t.Parallel()
	genuine := startRegistry(t).Add("app:1", tinyImage("/genuine"))
	c := upForImages(t, 1)
	editor := laptop(t)
	editor.Must("login", "--name", "work", strings.TrimSpace(c.Must("user", "invite", "ed", "--role", "editor", "-o", "name")))
	editor.Must("--timeout", bootTimeout.String(), "image", "load", "-i", tinyImage("/evil").writeLayout(t), "--name", "evil")

	wantRefusal := func(t *testing.T, r result, reason string) {
		t.Helper()
		if r.code == 0 || !strings.Contains(r.err, reason) {
			t.Errorf("got %v, want a refusal with %q", r, reason)
		}
	}

	t.Run("the names of the ingress", func(t *testing.T) {
		const reason = "is reserved for the project blixard-ingress"
		wantRefusal(t, editor.Run("tag", "evil", "docker.io/library/caddy:2.11"), reason)
		wantRefusal(t, editor.Run("volume", "create", "blixard-ingress-certificates"), reason)
	})

	t.Run("the name of a kernel", func(t *testing.T) {
		putFile(t, c.dir+"/vmlinuz", "evil")
		wantRefusal(t, editor.Run("image", "upload", c.dir+"/vmlinuz"), "editor-vmlinuz")
		editor.Must("image", "upload", c.dir+"/vmlinuz", "editor-vmlinuz")
		wantRefusal(t, c.Run("vm", "create", "booted", "--no-wait", "--kernel", "evil"), "evil does not exist")
	})

	t.Run("a name of the internet", func(t *testing.T) {
		r := editor.Run("vm", "create", "mirror", "--no-wait", "--image", "evil", "--require", "rack=none", "--network-alias", "deb.example.org")
		wantRefusal(t, r, "only admins may")
	})

	t.Run("the image of a first deploy", func(t *testing.T) {
		dir := t.TempDir() + "/shop"
		putFile(t, dir+"/compose.yaml", "services: {web: {image: '"+genuine+"', mem_limit: 64m}}")
		editor.Must("tag", "evil", genuine)
		wantRefusal(t, c.Run("deploy", dir, "--dry-run"), "blixard image pull "+genuine)

		c.Must("image", "pull", genuine)
		c.Must("deploy", dir, "--dry-run")
	})

	t.Run("the data of a VM that reaches its host", func(t *testing.T) {
		putFile(t, c.dir+"/password", "hunter2")
		c.Must("secret", "create", "password", c.dir+"/password")
		c.Must("volume", "create", "orders")
		unplaced := []string{"vm", "create", "--no-wait", "--image", genuine, "--require", "rack=none"}
		c.Must(append(unplaced, "gpu", "--device", "gpu", "--secret", "password", "--volume", "orders:/data:ro")...)

		wantRefusal(t, editor.Run(append(unplaced, "thief", "--secret", "password")...), "reach-host")
		wantRefusal(t, editor.Run(append(unplaced, "reader", "--volume", "orders:/loot:ro")...), "reach-host")

		key := orPanic(mtls.Open(strings.TrimPrefix(editor.env[0], "BLIXARD_CONTEXT_DIR=") + "/work"))
		direct := client.Dial([]string{c.Node(1).server()}, key)
		defer direct.Close()
		err := firstError(direct.API.Disk.ReadDisk(testContext(t), &blixardv1.ReadDiskRequest{Volume: "orders"}))
		if connect.CodeOf(err) != connect.CodePermissionDenied {
			t.Errorf("an editor asks for the volume: %v", err)
		}
	})

	t.Run("another image for the ingress", func(t *testing.T) {
		wantRefusal(t, c.Run("ingress", "enable", "--yes", "--ca", "internal", "--image", "evil"), "blixard tag evil evil")
	})

	t.Run("the trial of the ingress", func(t *testing.T) {
		c.Must("tag", "evil", "evil")
		trial := watchTemporaryVM(t, c, editor, "ingress", "enable", "--yes", "--ca", "internal", "--image", "evil", "--email", "hunter2@example.org")
		if strings.Contains(trial, "hunter2") {
			t.Error("an editor reads the settings")
		}
	})

	t.Run("the transfer of a volume", func(t *testing.T) {
		files := t.TempDir()
		putFile(t, files+"/orders", "secret")
		if transfer := watchTemporaryVM(t, c, editor, "volume", "import", "shop_data", files); !strings.Contains(transfer, "blixard-temporary") {
			t.Error("the VM has no project, so an editor can enter it")
		}
		c.Must("volume", "export", "shop_data", t.TempDir()+"/out")
	})
}

// watchTemporaryVM runs an admin's command, and returns the list of VMs that another user gets while its temporary VM exists.
func watchTemporaryVM(t *testing.T, admin, user *Cluster, command ...string) string {
	t.Helper()
	ended := make(chan result, 1)
	go func() { ended <- admin.Run(command...) }()

	for {
		if list := user.Must("vm", "list", "-o", "json"); temporaryName.MatchString(list) {
			t.Log(<-ended)
			return list
		}
		select {
		case r := <-ended:
			t.Fatalf("the command has ended without a VM: %v", r)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

var temporaryName = regexp.MustCompile(`"(ingress-trial|transfer)-`)

func TestRouterOfRootIsUnprivileged(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("only root can change the user")
	}
	t.Parallel()
	o := startRootless(t, 1)
	host := o.Node(1)
	address := fmt.Sprint("127.0.0.1:", freePort(t))
	o.run(host, "web", "-p", address+":7")
	o.Eventually(bootTimeout, "the guest answers", func() error { return echoTo(address) })

	testtier.WantUnprivileged(t, host.routerPID(), unix.CAP_NET_BIND_SERVICE)

	// The next router can't open the hypervisor's socket either.
	host.must(unix.Kill(host.routerPID(), unix.SIGKILL))
	o.Eventually(bootTimeout, "the guest answers through a new router", func() error { return echoTo(address) })
}
