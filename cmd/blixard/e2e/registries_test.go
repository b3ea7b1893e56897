package e2e

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// registryFront stands before a Registry, and adds what public registries have.
type registryFront struct {
	*Registry
	host     string
	password string // empty: the images are public
	isBasic  bool   // the registry issues no tokens
	// limited is a part of the paths that get HTTP 429, unless the request has a token.
	limited  atomic.Value
	requests atomic.Int64
}

func (f *registryFront) start(t *testing.T) *registryFront {
	f.Registry = startRegistry(t)
	server := httptest.NewServer(f)
	t.Cleanup(server.Close)
	f.host = server.Listener.Addr().String()
	return f
}

func (f *registryFront) ServeHTTP(w http.ResponseWriter, req *http.Request) {
	f.requests.Add(1)
	_, password, hasPassword := req.BasicAuth()
	hasToken := req.Header.Get("Authorization") == "Bearer of-user"
	limited, _ := f.limited.Load().(string)

	switch {
	case limited != "" && strings.Contains(req.URL.Path, limited) && !hasToken:
		http.Error(w, `{"errors":[{"code":"TOOMANYREQUESTS","message":"100 pulls in 6 hours"}]}`, http.StatusTooManyRequests)
	case f.password == "", hasToken, f.isBasic && password == f.password:
		f.Registry.ServeHTTP(w, req)
	case f.isBasic:
		w.Header().Set("WWW-Authenticate", `Basic realm="test"`)
		w.WriteHeader(http.StatusUnauthorized)
	case req.URL.Path == "/token" && !hasPassword:
		fmt.Fprint(w, `{"token":"anonymous"}`)
	case req.URL.Path == "/token" && password == f.password:
		fmt.Fprint(w, `{"token":"of-user"}`)
	default:
		w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+req.Host+`/token",service="test"`)
		w.WriteHeader(http.StatusUnauthorized)
	}
}

// The parts share a cluster, because its first image costs a test boot of the kernel.
func TestRegistryLoginsMirrorsAndRateLimits(t *testing.T) {
	t.Parallel()
	origin := new(registryFront).start(t)
	mirror := new(registryFront).start(t)
	mirrors := origin.host + "=" + mirror.host + "/cache,forbidden.example.org=127.0.0.2:1"
	c := upForImages(t, 1, func(o *options) {
		o.flags = func(int) []string { return []string{"--registry-mirror", mirrors} }
	})
	c.env = append(c.env, "DOCKER_CONFIG="+t.TempDir()+"/new", "PATH="+t.TempDir()) // there is no Docker

	checkLogin(t, c, (&registryFront{password: "right"}).start(t))
	checkLogin(t, c, (&registryFront{password: "right", isBasic: true}).start(t))
	checkMirror(t, c, origin, mirror)
	checkRateLimit(t, c)
}

func checkLogin(t *testing.T, c *Cluster, r *registryFront) {
	r.Add("private", tinyImage("/private"))
	pull := []string{"image", "pull", r.host + "/private"}
	login := []string{"login", r.host, "-u", "me", "--password-stdin"}

	c.Fails(failure.ExitUsage, []string{"-u USER"}, "login", r.host)
	c.Fails(failure.ExitUsage, []string{"--password-stdin"}, "login", r.host, "-u", "me")
	if result := c.RunInput("wrong\n", login...); result.code != failure.ExitDenied {
		t.Errorf("a wrong password: %v", result)
	}
	c.Fails(failure.ExitNotFound, []string{"blixard login"}, pull...)

	if result := c.RunInput("right\n", login...); result.out != "Login Succeeded\n" {
		t.Errorf("the right password: %v", result)
	}
	c.Must(pull...)

	c.Prints([]string{"Removed"}, "logout", r.host)
	c.Fails(failure.ExitNotFound, []string{"blixard login"}, pull...)
	c.Prints([]string{"no login"}, "logout", r.host)
}

func checkMirror(t *testing.T, c *Cluster, origin, mirror *registryFront) {
	mirror.Add("cache/app", tinyImage("/mirrored"))
	c.Must("image", "pull", origin.host+"/app")
	c.expectOutput("/mirrored", "image", "get", origin.host+"/app")
	if count := origin.requests.Load(); count > 0 {
		t.Errorf("the registry got %d requests for an image that its mirror has", count)
	}

	origin.Add("new", tinyImage("/new"))
	c.Must("image", "pull", origin.host+"/new")
	c.Fails(failure.ExitConflict, []string{"127.0.0.2:1", "--registry HOST"}, "image", "pull", "forbidden.example.org/app")

	origin.limited.Store("/v2/")
	c.Fails(failure.ExitConflict, []string{"rate limit", "its mirror has failed"}, "image", "pull", origin.host+"/new")
}

func checkRateLimit(t *testing.T, c *Cluster) {
	words := []string{"rate limit", "100 pulls in 6 hours", "try again later"}
	public := new(registryFront).start(t)
	image := tinyImage("/limited")
	public.Add("app", image)
	layer := orPanic(orPanic(image.buildImage(t).Layers())[0].Digest())
	for _, step := range []string{"/v2/", "/manifests/", layer.Hex} {
		public.limited.Store(step)
		c.Fails(failure.ExitConflict, words, "image", "pull", public.host+"/app")
	}

	// As on Docker Hub, a login lifts the limit of anonymous pulls.
	hub := (&registryFront{password: "right"}).start(t)
	hub.Add("app", image)
	hub.limited.Store("/manifests/")
	c.Fails(failure.ExitConflict, words, "image", "pull", hub.host+"/app")
	c.Must("login", hub.host, "-u", "me", "-p", "right")
	c.Must("image", "pull", hub.host+"/app")

	hub.limited.Store("/token")
	c.Fails(failure.ExitError, words, "login", hub.host, "-u", "me", "-p", "right")
}
