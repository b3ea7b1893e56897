package e2e

import (
	"fmt"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/deploy/project"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/vmm/testtier"
)

// upForPodDeploys returns a cluster with the image small, whose client uses the socket of the first node.
func upForPodDeploys(t *testing.T, nodes int) (c *Cluster, dir string) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	dir = newWorkDir(t) + "/shop"
	c = upForImages(t, nodes)
	c.Must("image", "load", "-i", smallImage("1").writeLayout(t), "--name", "small")
	c.env = append(c.env, "BLIXARD_SERVER="+c.Node(1).Socket(), "BLIXARD_TOKEN=")
	return c, dir
}

// writeSmallServices writes a compose file. Each line is the name of a service with the image small, and its other keys.
func writeSmallServices(t *testing.T, dir string, lines ...string) {
	text := "services:\n"
	for _, line := range lines {
		name, keys, _ := strings.Cut(line, " ")
		text += fmt.Sprintf("  %s: {image: small, mem_limit: 64m, %s}\n", name, keys)
	}
	putFile(t, dir+"/compose.yaml", text)
}

func TestPodFormsFromVolumesOnSeveralHosts(t *testing.T) {
	const (
		alone  = "volumes: [/own]"
		joined = alone + ", x-blixard: {pod: a}"
	)
	services := []string{"a", "b", "c"}
	for _, copies := range []string{"1", "2"} {
		t.Run("copies="+copies, func(t *testing.T) {
			c, dir := upForPodDeploys(t, 3)
			writeSmallServices(t, dir, "a "+alone, "b "+alone, "c "+alone)
			c.Must("deploy", dir, "--copies", copies)
			if c.HostOf("a") == c.HostOf("b") {
				t.Fatal("the services begin on one host")
			}
			for _, name := range services {
				c.Must("exec", name, "sh", "-c", "echo "+name+" >/own/name")
			}

			writeSmallServices(t, dir, "a "+alone, "b "+joined, "c "+alone)
			t.Log(c.Must("deploy", dir))
			writeSmallServices(t, dir, "a "+alone, "b "+joined, "c "+joined)
			t.Log(c.Must("deploy", dir))
			for _, name := range services {
				c.expectOutput("^"+name+"\n$", "exec", "a-pod/"+name, "cat", "/own/name")
			}
			c.Must("deploy", dir, "--dry-run", "--exit-code")
		})
	}
}

func TestSharedDirectoryStaysOneThroughUnshareAndSplit(t *testing.T) {
	c, dir := upForPodDeploys(t, 1)
	const (
		whole = "a volumes: ['./data:/data']"
		part  = "b volumes: ['./data/sub:/sub']"
	)
	putFile(t, dir+"/data/sub/log", "local\n")
	writeSmallServices(t, dir, whole, part)
	c.mustPrint([]string{"a and b share", "is a live share"}, "deploy", "-y", dir)
	c.Must("exec", "b", "sh", "-c", "echo live >>/sub/log")

	c.Must("vm", "unshare", "a-pod")
	c.Must("exec", "a", "sh", "-c", "echo copied >>/data/sub/log")
	c.Must("deploy", dir, "--dry-run", "--exit-code")

	writeSmallServices(t, dir, part)
	t.Log(c.Must("deploy", dir, "--prune"))
	c.expectOutput(`^local\nlive\ncopied\n$`, "exec", "b", "cat", "/sub/log")

	t.Log("the volume stands for the directory without any VM")
	c.Must("project", "delete", dir)
	c.mustPrint([]string{"data/sub is in the volume"}, "deploy", dir, "--dry-run")
	writeSmallServices(t, dir, "a volumes: ['./data/new:/new']")
	c.Fails(failure.ExitConflict, []string{"data/new begins with the local files"}, "deploy", dir)
	writeSmallServices(t, dir, "a volumes: ['.:/all']", "b volumes: ['.:/all']")
	c.Fails(failure.ExitConflict, []string{"has its own version of data"}, "deploy", dir, "--yes")

	t.Log("a second version of the subdirectory")
	c.Must("volume", "import", project.LocalVolumeName("shop", "data/sub"), dir+"/data/sub", "--size", "64MiB")
	writeSmallServices(t, dir, whole, part)
	c.Fails(failure.ExitConflict, []string{"has its own version of data/sub"}, "deploy", dir, "--yes")
}

func TestPodIsRolledBack(t *testing.T) {
	c, dir := upForPodDeploys(t, 1)
	const other = "b x-blixard: {pod: a}"
	writeSmallServices(t, dir, "a environment: [V=1]", other)
	c.Must("deploy", dir)
	c.Must("exec", "b", "touch", "/mark")

	writeSmallServices(t, dir, "a environment: [V=2]", other, "c x-blixard: {pod: a}")
	t.Log(c.Must("deploy", dir))
	t.Log(c.Must("project", "rollback", dir))
	c.Prints([]string{"V=1"}, "exec", "a", "env")

	writeSmallServices(t, dir, "a command: [sh, -c, 'echo broken; exit 3']", other)
	t.Log(c.Fails(failure.ExitError, []string{"| broken", "a-pod/a was rolled back"}, "deploy", dir))
	c.Prints([]string{"V=1"}, "exec", "a", "env")
	c.Must("exec", "b", "cat", "/mark")
	t.Log(c.Must("project", "delete", dir))
}

func TestSpecFilesFormAndDescribePods(t *testing.T) {
	c, dir := upForPodDeploys(t, 1)
	putFile(t, dir+"/key", "one")
	putFile(t, dir+"/blixard.yaml", `
{kind: volume, name: data}
---
{kind: secret, name: key, file: key}
---
{name: a, image: small, memory: 64MiB, volumes: [{volume: data, mount_point: /data}]}
---
{name: b, image: small, memory: 64MiB, volumes: [{volume: data, mount_point: /data}], depends_on: {written: started}}
---
name: written
memory: 128MiB
pod: {containers: [{name: x, image: small, secrets: [key]}, {name: z, image: small}]}
`)
	t.Log(c.Must("deploy", dir))
	c.Must("exec", "a-pod/a", "touch", "/data/mark")
	c.Must("exec", "a-pod/b", "cat", "/data/mark")
	c.Must("deploy", dir, "--dry-run", "--exit-code")

	putFile(t, dir+"/key", "two")
	t.Log(c.Must("deploy", dir))
	c.expectOutput(`^two$`, "exec", "written/x", "cat", "/run/secrets/key")
}
