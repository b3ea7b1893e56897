package e2e

import (
	"strings"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/blixard/blixard/vmm/testtier"
)

// diaryPod has a job that notes each of its runs in an unnamed volume, and a container that reads it.
const diaryPod = `
name: diary
memory: 128MiB
pod:
  containers:
  - name: job
    restart_policy: never
    image: {reference: "IMAGE", size: 64MiB, volumes: [/data], entrypoint: [sh, -c, "echo run >>/data/runs"]}
  - name: web
    stop_grace: 1s
    volumes_from: [job]
    start_after: [{name: job, condition: completed}]
    health: {command: {argv: [test, -s, /data/runs]}, interval: 2s}
    image: {reference: "IMAGE", size: 64MiB}
`

func TestPodReturnsFromSnapshotsAndBackupsWithoutRepeatingItsJob(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	image := startRegistry(t).Add("diary", idleImage(v1.Config{}))
	c := upForImages(t, 1)
	c.env = append(c.env, "BLIXARD_TIMEOUT=10m")
	if r := c.RunInput(strings.ReplaceAll(diaryPod, "IMAGE", image), "vm", "create", "-f", "-"); r.code != 0 {
		t.Fatal(r)
	}
	write := func(value string) {
		c.Must("exec", "diary/web", "sh", "-c", "echo "+value+" | tee /data/note >/in-layer; sync")
	}
	awaitGoodData := func(c *Cluster, pod string) {
		t.Helper()
		c.awaitOutput("^run\ngood\ngood\n$", "exec", pod+"/web", "cat", "/data/runs", "/data/note", "/in-layer")
	}
	write("good")
	c.Must("exec", "diary/web", "touch", "/dev/shm/same-start")

	t.Log("a revert undoes a restart of each container")
	c.Must("snapshot", "create", "diary", "saved")
	write("broken")
	c.Must("restart", "diary/job", "diary/web")
	c.awaitOutput("^run\nrun\n$", "exec", "diary/web", "cat", "/data/runs")
	c.Must("snapshot", "restore", "-y", "saved")
	awaitGoodData(c, "diary")
	c.Must("exec", "diary/web", "test", "-e", "/dev/shm/same-start")

	t.Log("a clone boots from the disks")
	c.Must("vm", "clone", "saved", "twin")
	awaitGoodData(c, "twin")
	c.Must("rm", "-f", "twin")

	t.Log("the backup is checked, and restored beside the pod and in its place")
	_, sheet := c.enableBackups()
	write("broken")
	c.Fails(0, []string{"web is healthy"}, "backup", "verify", "diary")
	c.Must("backup", "restore", "diary", "--name", "old")
	c.Must("start", "old")
	awaitGoodData(c, "old")
	c.Must("rm", "-f", "old")
	c.Must("backup", "restore", "diary")
	awaitGoodData(c, "diary")

	t.Log("the cluster returns on an empty machine")
	c.backUp()
	c.deleteMachines()
	next := startEmptyMachine(t)
	next.Must("cluster", "restore", "-y", sheet)
	next.awaitRestored()
	awaitGoodData(next, "diary")
}
