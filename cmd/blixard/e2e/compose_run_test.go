package e2e

import (
	"fmt"
	"os"
	"strings"
	"testing"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// shopFile is a compose file with its version in the settings of each service, and a size for the volume. db and app form a pod.
const shopFile = `name: shop
x-small: &small {image: "small:%[1]d", mem_limit: 64m, environment: [VERSION=%[1]d]}
services:
  db: {<<: *small, volumes: [data:/data, "./conf:/conf:ro"], secrets: [password]}
  app: {<<: *small, volumes: [data:/data]}
  job: {<<: *small, profiles: [cron], depends_on: [db], command: [sh, -c, 'getent hosts db >/dev/null && cat /version']}
  report: {<<: *small, profiles: [cron], depends_on: [db], volumes: [data:/data], command: [sh, -c, 'echo $$VERSION >>/data/reports']}
%[3]s
volumes: {data: {x-blixard: {size: %[2]dMiB}}}
secrets: {password: {file: password}}
`

func writeShop(t *testing.T, dir string, version int, moreServices string) (file string) {
	putFile(t, dir+"/compose.yaml", fmt.Sprintf(shopFile, version, 64*version, moreServices))
	putFile(t, dir+"/password", fmt.Sprint("secret ", version))
	putFile(t, dir+"/conf", fmt.Sprintln("conf", version))
	return dir + "/compose.yaml"
}

// describeDeployed returns all that a deploy can change. With starts, it also has the number of boots of each VM.
func (c *Cluster) describeDeployed(withStarts bool) string {
	api := c.Client().API
	ctx := testContext(c.t)

	var text strings.Builder
	for _, vm := range orPanic(api.VM.ListVMs(ctx, &blixardv1.ListVMsRequest{})).Vms {
		if vm.Spec.OneOff {
			continue
		}
		fmt.Fprintln(&text, vm.Name, vm.Uid, vm.Generation, vm.Annotations)
		if withStarts {
			fmt.Fprintln(&text, vm.Revision, vm.Status.StartCount)
		}
	}
	for _, volume := range orPanic(api.Volume.ListVolumes(ctx, &blixardv1.ListVolumesRequest{})).Volumes {
		if volume.Project != "" {
			fmt.Fprintln(&text, volume.Name, volume.Uid, volume.Spec, volume.Annotations)
		}
	}
	for _, secret := range orPanic(api.Secret.ListSecrets(ctx, &blixardv1.ListSecretsRequest{})).Secrets {
		fmt.Fprintln(&text, secret.Name, secret.Uid, secret.Revision)
	}
	for _, network := range orPanic(api.Network.ListNetworks(ctx, &blixardv1.ListNetworksRequest{})).Networks {
		fmt.Fprintln(&text, network.Name, network.Uid, network.Spec)
	}
	return text.String()
}

func TestDailyCommandsInAnOlderCheckoutChangeNoService(t *testing.T) {
	t.Parallel()
	c := upForImages(t, 1)
	c.env = append(c.env, "BLIXARD_SERVER="+c.Node(1).Socket(), "BLIXARD_TOKEN=")
	for _, version := range []string{"1", "2", "3"} {
		c.Must("image", "load", "-i", smallImage(version).writeLayout(t), "--name", "small:"+version)
	}

	root := newWorkDir(t)
	const added = `  added: {<<: *small, scale: 1}`
	old := writeShop(t, root+"/cron", 1, "")
	current := writeShop(t, root+"/deploy", 2, added)
	c.Must("deploy", "-f", current)

	inOld := func(args ...string) []string { return append([]string{"compose", args[0], "--file", old}, args[1:]...) }
	wantUnchanged := func(before string, withStarts bool) {
		t.Helper()
		if after := c.describeDeployed(withStarts); after != before {
			t.Errorf("the project was\n%s\nand is\n%s", before, after)
		}
	}
	wantFailure := func(phrase string, args ...string) {
		t.Helper()
		if r := c.Run(args...); r.code == 0 || !strings.Contains(r.err, phrase) {
			t.Errorf("%q: want a failure with %q, got %v", args, phrase, r)
		}
	}
	deployed := c.describeDeployed(false)
	untouched := c.describeDeployed(true)

	t.Log("the job of the older checkout runs, with or without a confirmation")
	c.expectOutput(`^1\n$`, inOld("run", "--rm", "job")...)
	c.expectOutput(`^1\n$`, inOld("run", "--rm", "--yes", "--remove-orphans", "job")...)
	wantUnchanged(untouched, true)

	t.Log("a command that needs the volume runs in the pod as it is")
	r := c.Run(inOld("run", "--rm", "--yes", "db", "sh", "-c", "cat /version /conf /run/secrets/password")...)
	if r.code != 0 || r.out != "2\nconf 2\nsecret 2" || !strings.Contains(r.err, "differ from your files") {
		t.Error(r)
	}
	c.Must(inOld("run", "--rm", "report")...)
	c.expectOutput(`^1\n$`, inOld("exec", "-T", "db", "cat", "/data/reports")...)
	c.Must(inOld("logs")...)
	c.Must(inOld("cp", "db:/data/reports", root+"/reports")...)
	c.Must(inOld("build")...)
	wantUnchanged(untouched, true)

	t.Log("a migration for the next version is refused, and does not run with the deployed one")
	writeShop(t, root+"/deploy", 3, added)
	wantFailure("blixard vm stop app-pod", "compose", "run", "--file", current, "--rm", "--yes", "app", "cat", "/version")
	wantUnchanged(untouched, true)

	t.Log("the start of one container does not restart the others for an edited file")
	writeShop(t, root+"/deploy", 2, added)
	putFile(t, root+"/deploy/conf", "edited\n")
	c.Must("exec", "app-pod/app", "touch", "/dev/shm/mark")
	c.Must(inOld("stop", "db")...)
	wantFailure("would restart the other services", "compose", "start", "--file", current, "db")
	c.Must("exec", "app-pod/app", "cat", "/dev/shm/mark")

	t.Log("a restart keeps the deployed files")
	wantFailure("keeps its old files", inOld("restart", "db")...)
	wantUnchanged(deployed, false)

	t.Log("with the pod stopped, the migration runs, and a job starts its dependency as it was deployed")
	c.Must("vm", "stop", "app-pod")
	writeShop(t, root+"/deploy", 3, added)
	c.expectOutput(`^3\n$`, "compose", "run", "--file", current, "--rm", "--no-deps", "app", "cat", "/version")
	c.expectOutput(`^1\n$`, inOld("run", "--rm", "job")...)
	c.expectOutput(`^2\nconf 2\n2\n$`, inOld("exec", "-T", "db", "sh", "-c", "cat /version /conf; echo $VERSION")...)
	wantUnchanged(deployed, false)

	t.Log("a missing dependency is created, and the next deploy needs no confirmation for it")
	writeShop(t, root+"/cron", 1, "  cache: {<<: *small}\n  warm: {<<: *small, profiles: [cron], depends_on: [db, cache]}")
	c.Must(inOld("run", "--rm", "warm", "getent", "hosts", "cache")...)
	writeShop(t, root+"/deploy", 2, added)
	c.mustPrint([]string{"cache no longer in the file"}, "deploy", "-f", current, "--only", "cache", "--prune")
}

func TestComposeRunRefusesAFlake(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 1)
	flake := t.TempDir() + "/flake.nix"
	orPanic(0, os.WriteFile(flake, []byte("{ outputs = _: { }; }"), 0o644))

	r := c.Run("compose", "-f", flake, "run", "--rm", "web", "true")
	if r.code == 0 || !strings.Contains(r.err, "is not a compose file") {
		t.Error(r)
	}
	c.expectOutput(`^$`, "vm", "list", "-o", "name")
}
