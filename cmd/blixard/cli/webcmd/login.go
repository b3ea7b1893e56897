package webcmd

import (
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
)

// loginFile is the path of a page that leads to the login URL. Other users could read that URL in the arguments of a browser.
type loginFile string

const loginPage = `<!doctype html>
<title>Blixard</title>
<meta http-equiv="refresh" content="0; url=%s">
`

func writeLoginFile(loginURL string) (loginFile, error) {
	dir, err := filepath.Abs(os.TempDir())
	if err != nil {
		return "", err
	}
	f, err := os.CreateTemp(dir, "blixard-login-*.html") // with the mode 0600
	if err != nil {
		return "", err
	}
	login := loginFile(f.Name())

	if _, err := fmt.Fprintf(f, loginPage, loginURL); err != nil {
		_ = f.Close()
		login.remove()
		return "", err
	}
	if err := f.Close(); err != nil {
		login.remove()
		return "", err
	}
	return login, nil
}

func (f loginFile) url() string {
	location := url.URL{Scheme: "file", Path: string(f)}
	return location.String()
}

// remove deletes the file, unless an earlier call has done that.
func (f loginFile) remove() { _ = os.Remove(string(f)) }

// open runs the user's browser, and reports a failure to w.
func (f loginFile) open(w io.Writer) {
	cmd := exec.Command(browserProgram(), f.url())
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true} // Ctrl-C must not end the browser
	if err := cmd.Run(); err != nil {
		fmt.Fprintf(w, "Cannot start a browser (%v). Open the file yourself.\n", err)
	}
}

func browserProgram() string {
	if program := os.Getenv("BROWSER"); program != "" {
		return program
	}
	if runtime.GOOS == "darwin" {
		return "open"
	}
	return "xdg-open"
}
