package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/testtier"
)

// pushIdleKernel stores a file as the image kernel. VMs with it can be created, and can't run.
func (c *Cluster) pushIdleKernel() {
	putFile(c.t, c.dir+"/kernel", "not a kernel")
	c.Must("image", "upload", c.dir+"/kernel", "kernel")
}

// createUnplaced returns the command for a VM that no host takes.
func createUnplaced(name string, flags ...string) []string {
	return append([]string{"vm", "create", name, "--no-wait", "--kernel", "kernel", "--require", "rack=none"}, flags...)
}

func TestEditorCannotImitateAProject(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.pushIdleKernel()
	dir := t.TempDir() + "/shop"
	putFile(t, dir+"/password.txt", "hunter2")
	putFile(t, dir+"/shop.blixard.yaml", `{kind: network, name: backend, internal: true}
---
{kind: volume, name: orders, size: 16MiB}
---
{kind: secret, name: password, file: password.txt}
`)
	c.Must("deploy", dir)

	editor := c.newLogin(t, "ed", "editor")
	for _, command := range [][]string{
		createUnplaced("replica", "--set", "service=shop/web"),
		createUnplaced("reader", "--secret", "password"),
		createUnplaced("neighbor", "--network", "backend"),
		createUnplaced("shop-web-1"),
		{"volume", "create", "shop_cache"},
		{"volume", "delete", "-y", "orders"},
		{"secret", "create", "--replace", "password", dir + "/password.txt"},
	} {
		editor.Fails(failure.ExitDenied, []string{"is reserved for the project shop"}, command...)
	}
	editor.Must(createUnplaced("own", "--set", "service=web")...)
	c.Must("deploy", dir, "--dry-run", "--exit-code")
}

func TestEditorStaysOutOfAProject(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("shop", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	dir := t.TempDir() + "/shop"
	putFile(t, dir+"/shop.conf", "password")
	putFile(t, dir+"/compose.yaml", fmt.Sprintf(`services:
  web:
    image: %s
    mem_limit: 128m
    environment: {PASSWORD: hunter2}
    volumes: ["data:/data", "./shop.conf:/etc/shop.conf:ro"]
volumes: {data: {}}
`, image))
	c.Must("deploy", dir)

	editor := laptop(t)
	editor.Must("login", "--name", "work", strings.TrimSpace(c.Must("user", "invite", "ed", "--role", "editor", "-o", "name")))
	for _, command := range []string{
		"exec web true", "top web", "kill --signal HUP web", "cp web:/etc/shop.conf " + t.TempDir(), "cp " + dir + "/shop.conf web:/",
		"snapshot create web loot", "vm update web --label a=b", "run --rm -v shop_data:/loot:ro " + image + " true",
		"tag " + image + " " + strings.TrimSuffix(image, ":latest") + ":next",
	} {
		if r := editor.Run(strings.Fields(command)...); !strings.Contains(r.err, "the right 'deploy' requires the role admin") {
			t.Errorf("an editor's %s: %v", command, r)
		}
	}
	for _, command := range []string{"vm get web -o json", "vm list -o json", "vm history web -o json"} {
		if out := editor.Must(strings.Fields(command)...); strings.Contains(out, "hunter2") {
			t.Errorf("an editor's %s prints the variable", command)
		}
	}

	key := orPanic(mtls.Open(strings.TrimPrefix(editor.env[0], "BLIXARD_CONTEXT_DIR=") + "/work"))
	direct := client.Dial([]string{c.Node(1).server()}, key)
	defer direct.Close()
	api := direct.API
	ctx := testContext(t)
	web := orPanic(api.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "web"}))
	upload := "sha256:" + web.Spec.GetImage().Files[0].Source.Digest
	_, consoleErr := api.Guest.WriteVMConsole(ctx, &blixardv1.WriteVMConsoleRequest{Name: "web", Data: []byte("\n")})
	for what, err := range map[string]error{
		"the console":        consoleErr,
		"the volume":         firstError(api.Disk.ReadDisk(ctx, &blixardv1.ReadDiskRequest{Volume: "shop_data"})),
		"the writable layer": firstError(api.Disk.ReadDisk(ctx, &blixardv1.ReadDiskRequest{Vm: "web", Disk: "writable-layer"})),
		"the uploaded file":  firstError(api.Image.DownloadImage(ctx, &blixardv1.DownloadImageRequest{Name: upload})),
	} {
		if connect.CodeOf(err) != connect.CodePermissionDenied {
			t.Errorf("an editor asks for %s: %v", what, err)
		}
	}

	// An editor still has the rights of an operator, and may run the same image.
	editor.Must("--timeout", bootTimeout.String(), "vm", "restart", "web")
	editor.Must("--timeout", bootTimeout.String(), "run", "--rm", "--memory", "128m", image, "true")
}

// firstError returns the error with which a stream begins, or nil.
func firstError[M any](stream *connect.ServerStreamForClient[M], err error) error {
	if err != nil {
		return err
	}
	defer stream.Close()
	stream.Receive()
	return stream.Err()
}

func TestOrphanedDiskOfAProjectIsForAdmins(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	dir := t.TempDir() + "/shop"
	putFile(t, dir+"/db.blixard.yaml", "name: db\nprocess: {argv: [/bin/sh, -c, 'echo orders >data; echo written; exec sleep 1000']}\n")
	c.Must("deploy", "-y", dir)
	c.AwaitOutput("written", "logs", "db")
	c.Must("project", "delete", dir)
	c.AwaitOutput("n1/", "disk", "list", "--orphaned", "-o", "name")
	disk := strings.TrimSpace(c.Must("disk", "list", "--orphaned", "-o", "name"))

	editor := c.newLogin(t, "ed", "editor")
	editor.Fails(failure.ExitDenied, nil, "disk", "restore", disk, "loot")
	editor.Fails(failure.ExitDenied, nil, "disk", "purge", "-y", disk)
	c.Must("disk", "purge", "-y", disk)
}

func TestEachAccessToAVMLeavesAnAuditEvent(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	guestFiles(t)
	c := startCluster(t, 3, func(o *options) {
		o.flags = func(i int) []string { return map[bool][]string{true: {"--role", "server"}}[i > 1] }
	})
	pushGuest(c)
	c.Must("--timeout", bootTimeout.String(), "vm", "create", "web", "--memory", "192", "--kernel", "kernel", "--initrd", "guest", "--liveness", "agent")
	putFile(t, c.dir+"/file", "content")

	ann := c.newLogin(t, "ann", "editor")
	atOtherServer := func(args ...string) []string { return append([]string{"--server", c.Node(2).server()}, args...) }
	ann.Must(atOtherServer("exec", "web", "--", "cat")...)
	ann.Must("cp", c.dir+"/file", "web:/file")
	ann.Must("cp", "web:/file", c.dir+"/back")
	for range 2 {
		if r := ann.RunInput("typed\n", atOtherServer("vm", "console", "web")...); r.code != 0 {
			t.Fatal(r)
		}
	}
	for event, want := range map[string]int{
		"ann runs a command in web": 1, "ann copies files to web": 1, "ann copies files from web": 1, "ann types at the console of web": 2,
	} {
		c.Eventually(time.Minute, "the event: "+event, func() error {
			if got := strings.Count(c.Must("events"), event); got != want {
				return fmt.Errorf("it occurs %d times, want %d", got, want)
			}
			return nil
		})
	}

	// Without a quorum, the guest is still reachable, and the event follows.
	c.Node(2).Stop()
	c.Node(3).Stop()
	c.Must(c.Node(1).atSocket("exec", "web", "--", "cat")...)
	c.Node(2).Start().Await()
	c.AwaitOutput(fmt.Sprintf("local/n1/%d runs a command in web", os.Getuid()), "events")
}

func TestRootOfAHostHasNoRole(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 2, oneServer)
	c.Must(createTicker("web")...)
	host := c.Node(2)

	c.Fails(failure.ExitDenied, []string{"has the role none"}, host.atSocket("logs", "web")...)
	c.Fails(failure.ExitDenied, []string{"has the role none"}, host.atSocket("vm", "list")...)
	c.AwaitOutput("has a lease", host.atSocket("cluster", "status")...)

	// The first advice names the role that the whole command needs.
	dir := t.TempDir() + "/shop"
	putFile(t, dir+"/data.blixard.yaml", "{kind: volume, name: data, size: 16MiB}")
	advice := fmt.Sprintf("user update local/n2/%d --role admin", os.Getuid())
	c.Fails(failure.ExitDenied, []string{advice}, host.atSocket("deploy", dir)...)
	c.Fails(failure.ExitDenied, []string{advice}, host.atSocket("backup", "restore", "shop")...)
	c.Must(strings.Fields(advice)...)
	c.Must(host.atSocket("deploy", dir)...)
}

func TestEditorCannotDelayTheFailoverOfAHost(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	c.pushIdleKernel()
	editor := c.newLogin(t, "ed", "editor")

	editor.Fails(failure.ExitDenied, []string{"delays the failover", "--lease 15s"}, createUnplaced("slow", "--lease", "1h")...)
	editor.Must(createUnplaced("usual", "--lease", "15s")...)
	editor.Fails(failure.ExitDenied, []string{"delays the failover"}, "vm", "update", "usual", "--no-wait", "--lease", "1h")
	c.Must("vm", "update", "usual", "--no-wait", "--lease", "1h")
}

func TestRootOfASurvivingServerDeploys(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	c.Must("node", "cordon", "n1")
	c.Node(1).Lose()

	dir := t.TempDir() + "/shop"
	writeWorkers(t, dir, "one", 1)
	c.Must(c.Node(2).atSocket("deploy", "-y", dir)...)
}
