package e2e

import (
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/testtier"
)

// blog is testdata/wordpress on three hosts, and its author at the floating address.
type blog struct{ *database }

func TestWordPressSurvivesPowerCutOfItsPod(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	b := blog{startMachines(t, &logv1.Settings{}, "php", "nginx", "mariadb")}
	b.Must("address", "create", floatingAddresses[0])
	deployed := runAndCapture(t, b.Command(t.Context(), "deploy", "--yes", "--timeout", "15m", "testdata/wordpress"), "")
	t.Log(deployed)
	if deployed.code != 0 {
		t.Fatal(b.Run("logs", "--project", "blog"))
	}
	pod := b.podOf("php")

	b.install()
	upload := b.upload("The bytes of the upload")
	post := b.post("Written before the cut", time.Now())
	b.awaitPage(upload, "The bytes of the upload")
	b.awaitPage(post, "Written before the cut")

	// WordPress does not sync an upload, so the file is durable only after the kernel's writeback, as on any machine.
	time.Sleep(2 * writebackDelay)

	for _, name := range []string{pod, "db"} {
		b.awaitCopy(name)
	}
	lost := b.HostOf(pod)
	t.Logf("%s loses its power:\n%s", lost.Name, b.Must("vm", "list"))
	cut := time.Now()
	b.cutPower(lost)
	b.awaitPage(upload, "The bytes of the upload")
	t.Logf("the upload is back after %v", time.Since(cut).Round(time.Second))
	b.awaitPage(post, "Written before the cut")
	t.Logf("the post is back after %v, at a load of %s:\n%s", time.Since(cut).Round(time.Second), loadAverage(), b.Must("logs", "-t", pod))

	scheduled := b.post("Published by cron", time.Now().Add(90*time.Second))
	b.awaitPage(scheduled, "Published by cron")
}

// writebackDelay is the sum of the defaults of dirty_expire_centisecs, dirty_writeback_centisecs and the commits of ext4.
const writebackDelay = 40 * time.Second

// podOf returns the name of the pod that has a service.
func (c *Cluster) podOf(service string) string {
	c.t.Helper()
	pod, container := bootspec.SplitName(strings.TrimSpace(c.Must("inspect", "-f", "{{.Id}}", service)))
	if container == "" {
		c.t.Fatalf("%s is not in a pod:\n%s", service, c.Must("ps", "-a"))
	}
	return pod
}

func (b blog) awaitCopy(name string) {
	b.poll("an in-sync copy of "+name, func() error {
		vm, err := b.Client().API.VM.GetVM(testContext(b.t), &blixardv1.GetVMRequest{Name: name})
		if err == nil && !vm.Status.SurvivesHostLoss {
			return fmt.Errorf("the status is %v", vm.Status)
		}
		return err
	})
}

// request returns the body of a successful answer. With a body, the method is POST.
func (b blog) request(path, body string) (string, error) {
	dial := func(_ context.Context, network, to string) (net.Conn, error) {
		return b.client.Dial(network, nil, to, time.Second)
	}
	client := http.Client{Timeout: bootTimeout, Transport: &http.Transport{DialContext: dial, DisableKeepAlives: true}}

	request := orPanic(http.NewRequest(http.MethodGet, "http://"+floatingAddresses[0]+path, strings.NewReader(body)))
	if body != "" {
		request.Method = http.MethodPost
		request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	response, err := client.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()

	answer, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK {
		return "", fmt.Errorf("%s: %.500q", response.Status, answer)
	}
	return string(answer), err
}

func (b blog) awaitPage(path, text string) {
	b.t.Helper()
	b.poll(fmt.Sprintf("%q at %s", text, path), func() error {
		page, err := b.request(path, "")
		if err == nil && !strings.Contains(page, text) {
			return fmt.Errorf("the page is %.500q", page)
		}
		return err
	})
}

func (b blog) install() {
	b.awaitPage("/wp-admin/install.php?step=1", "weblog_title")
	form := url.Values{
		"weblog_title":    {"Blog"},
		"user_name":       {"author"},
		"admin_password":  {"example"},
		"admin_password2": {"example"},
		"admin_email":     {"author@example.org"},
	}
	if page, err := b.request("/wp-admin/install.php?step=2", form.Encode()); !strings.Contains(page, "Success!") {
		b.t.Fatalf("the installation has failed: %v\n%s", err, page)
	}
}

// call runs a method of WordPress's XML-RPC API, and returns the part of the answer that is the group of a pattern.
func (b blog) call(method string, fields map[string]string, pattern string) string {
	b.t.Helper()
	members := ""
	for name, value := range fields {
		members += fmt.Sprintf("<member><name>%s</name><value>%s</value></member>", name, value)
	}
	params := ""
	for _, value := range []string{"1", "author", "example", "<struct>" + members + "</struct>"} {
		params += "<param><value>" + value + "</value></param>"
	}

	answer, err := b.request("/xmlrpc.php", fmt.Sprintf("<methodCall><methodName>%s</methodName><params>%s</params></methodCall>", method, params))
	match := regexp.MustCompile(pattern).FindStringSubmatch(answer)
	if match == nil {
		b.t.Fatalf("%s has failed: %v\n%s", method, err, answer)
	}
	return match[1]
}

// upload stores a file in the media library, and returns its path.
func (b blog) upload(content string) string {
	bits := "<base64>" + base64.StdEncoding.EncodeToString([]byte(content)) + "</base64>"
	return b.call("wp.uploadFile", map[string]string{"name": "note.txt", "type": "text/plain", "bits": bits}, `(/wp-content/uploads/[^<]*)`)
}

// post writes a post that is public from a time on, and returns its path in the REST API.
func (b blog) post(title string, at time.Time) string {
	date := "<dateTime.iso8601>" + at.UTC().Format("20060102T15:04:05") + "</dateTime.iso8601>"
	fields := map[string]string{"post_title": title, "post_status": "publish", "post_date_gmt": date}
	return "/index.php?rest_route=/wp/v2/posts/" + b.call("wp.newPost", fields, `<string>(\d+)</string>`)
}
