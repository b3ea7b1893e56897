package kernel_test

import (
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm/network/netnstest"
	"github.com/blixard/blixard/vmm/testtier"
)

// startDocker runs Docker's engine on a host until the test ends, and returns the command of its client. The engine has the image nginx.
func startDocker(t *testing.T, host *netnstest.Namespace) (docker string) {
	image := filepath.Join(testtier.CacheDir(), "images/nginx.tar")
	if _, err := os.Stat(image); err != nil {
		t.Skip("scripts/setup --images builds the image")
	}
	dir, err := os.MkdirTemp("", "dk") // the paths of sockets must be short
	if err != nil {
		t.Fatal(err)
	}
	var log strings.Builder
	engine := exec.Command("nsenter", "--net="+host.Path(), "unshare", "--mount", "sh", "-c",
		`mount -t tmpfs none /run && exec dockerd --host unix://$0/socket --data-root $0/data --storage-driver vfs`, dir)
	engine.Stdout = &log
	engine.Stderr = &log
	if err := engine.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = engine.Process.Signal(syscall.SIGTERM)
		if _ = engine.Wait(); t.Failed() {
			t.Log(log.String())
		}
		os.RemoveAll(dir)
	})
	docker = "docker -H unix://" + dir + "/socket"
	host.Run("timeout 120 sh -c 'until %s version; do sleep 0.2; done'; %[1]s import %s nginx", docker, image)
	return docker
}

func TestBesideRealDocker(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	w := newWorld(t, 2)
	w.needs("dockerd", "docker")
	h1 := w.hosts[0]
	h2 := w.hosts[1]
	docker := startDocker(t, h1.Namespace)
	a := h1.addGuest("a", "default", publish("", 80)...)
	b := h2.addGuest("b", "default")
	w.serveEcho(w.outside, "outside", at(internet, 7))
	w.push()
	w.talk(a, b)
	containers := map[*host]string{h1: docker, h2: startDocker(t, h2.Namespace)} // the second engine starts after Blixard
	for h, docker := range containers {
		h.Run("%s run -d --stop-timeout 0 -p 8080:80 nginx nginx -g 'daemon off;'", docker)
		var page []byte
		for end := time.Now().Add(time.Minute); !strings.Contains(string(page), "nginx"); time.Sleep(100 * time.Millisecond) {
			conn, err := w.outside.Dial("tcp", nil, at(h.address(), 8080), time.Second)
			if err == nil {
				_, _ = io.WriteString(conn, "GET / HTTP/1.0\r\n\r\n")
				page, err = io.ReadAll(conn)
				conn.Close()
			}
			if time.Now().After(end) {
				t.Fatalf("the container's port has answered %q: %v", page, err)
			}
		}
		h.Run("%s run --rm nginx timeout 20 bash -c ': </dev/tcp/%s/7'", docker, internet)
		if out, err := h.Try("%s run --rm nginx timeout 2 bash -c ': </dev/tcp/%s/7'", docker, a.Address); err == nil {
			t.Errorf("a container has reached a guest's own address: %s", out)
		}
		w.reaches(w.outside, at(h.address(), 80), "a")
	}
	w.talk(a, b)
	w.resolves(b, a)
	w.reaches(a.Namespace, at(internet, 7), "outside")
	w.reaches(b.Namespace, at(internet, 7), "outside")
}
