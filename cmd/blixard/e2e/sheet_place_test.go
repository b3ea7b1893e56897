package e2e

import (
	"os"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/backup/backuptest"
	"github.com/blixard/blixard/rpc/backup/sheet"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestRecoverySheetStaysOutOfProjects(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	project := t.TempDir() + "/site"
	home := t.TempDir()
	putFile(t, project+"/index.html", "hello")
	c := upForImages(t, 1, withFlags("--allow-path", project, "--allow-path", home))
	c.importImage("debian:12")
	c.wrapper = []string{"env", "-C", project, "BLIXARD_CONTEXT_DIR=", "SUDO_USER=", "XDG_CONFIG_HOME=", "HOME=" + home}
	atSocket := c.Node(1).atSocket

	place := home + "/.config/blixard/recovery-sheet.txt"
	if r := c.Run("backup", "enable", backuptest.Directory(t).Location); r.code != 0 || !strings.Contains(r.err, "Store "+place) {
		t.Fatal(r)
	}
	c.Must("backup", "sheet")
	if files := orPanic(os.ReadDir(project)); len(files) != 1 {
		t.Errorf("the project has %v", files)
	}

	t.Log("an upload leaves out a sheet under any name")
	putFile(t, project+"/notes/important", string(orPanic(os.ReadFile(place))))
	r := c.Run("run", "--rm", "-m", "64m", "-v", ".:/www:ro", "debian:12", "ls", "-R", "/www")
	if !strings.Contains(r.out, "index.html") || strings.Contains(r.out, "important") || !strings.Contains(r.err, "leaves out the recovery sheet") {
		t.Error(r)
	}

	t.Log("all else that would take the sheet is refused")
	putFile(t, project+"/shared.yaml", "services: {web: {image: 'debian:12', volumes: ['.:/www']}}")
	putFile(t, project+"/built.yaml", "services: {web: {build: {dockerfile_inline: FROM scratch}}}")
	for receiver, args := range map[string][]string{
		"the upload":                {"run", "--rm", "-v", "./notes/important:/file:ro", "debian:12", "true"},
		"the live share " + project: atSocket("deploy", "-y", "-f", "shared.yaml"),
		"the live share " + home:    atSocket("run", "--rm", "-v", home+":/home", "debian:12", "true"),
		"the build":                 {"deploy", "-y", "-f", "built.yaml"},
		"the volume":                {"volume", "import", "site", "."},
		"the VM web":                {"cp", ".", "web:/www"},
	} {
		if r := c.Run(args...); r.code == 0 || !strings.Contains(r.err, receiver+" would get the recovery sheet") {
			t.Errorf("%v: %v", args, r)
		}
	}

	putFile(t, project+"/.dockerignore", "notes")
	c.Must("deploy", "--dry-run", "-f", "built.yaml")
}

func TestFlakeWithRecoverySheetIsRefused(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	t.Parallel()
	c := startNixCluster(t, 1)
	dir := c.projectFlake("")
	content := &blixardv1.RecoverySheet{ClusterId: "c", Target: "/backups", Credentials: &blixardv1.BackupCredentials{Password: "p"}}
	putFile(t, dir+"/important", string(sheet.Format(content)))
	c.commit(dir)

	refusal := []string{"the Nix store would get the recovery sheet " + dir + "/important"}
	c.Fails(failure.ExitConflict, refusal, "deploy", "-y", dir)
	c.Fails(failure.ExitConflict, refusal, "vm", "create", "web", "--no-wait", "--flake", dir+"#runner")
}
