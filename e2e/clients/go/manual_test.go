package goclient

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

// exampleProgram surrounds the Go block of docs/applications.md. It writes the key below /app/ that its argument names.
const exampleProgram = `package main

import (
	"context"
	"log"
	"os"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	clientv3 "go.etcd.io/etcd/client/v3"
)

func main() {
%s
	if err != nil {
		log.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	if _, err := client.Put(ctx, "/app/"+os.Args[1], ""); err != nil {
		log.Fatal(err)
	}
}
`

// secured is the cluster of docs/production.md, with loopback addresses and free ports in place of those of the manual.
type secured struct {
	t         *testing.T
	directory string
	// local rewrites the manual's addresses and ports.
	local *strings.Replacer
}

// run runs a program in the cluster's directory, and ends the test if it fails.
func (s secured) run(words ...string) {
	s.t.Helper()
	command := exec.Command(words[0], words[1:]...)
	command.Dir = s.directory
	if output, err := command.CombinedOutput(); err != nil {
		s.t.Fatalf("%v: %v\n%s", words, err, output)
	}
}

// spawn starts a program that ends with the test.
func (s secured) spawn(environment []string, words ...string) {
	s.t.Helper()
	command := exec.CommandContext(s.t.Context(), words[0], words[1:]...)
	command.Dir, command.Env = s.directory, environment
	check(s.t, command.Start())
	s.t.Cleanup(func() { _ = command.Wait() })
}

// block returns the page's only code block in that language, with local addresses.
func (s secured) block(language string) string {
	s.t.Helper()
	page := must(os.ReadFile("../../../docs/applications.md"))(s.t)
	blocks := regexp.MustCompile("(?s)```"+language+"\n(.*?)```").FindAllSubmatch(page, -1)
	if len(blocks) != 1 {
		s.t.Fatalf("the page has %d blocks of %s", len(blocks), language)
	}
	return s.local.Replace(string(blocks[0][1]))
}

// write creates a file in the cluster's directory, and returns its path.
func (s secured) write(name, text string) string {
	s.t.Helper()
	path := filepath.Join(s.directory, name)
	check(s.t, os.WriteFile(path, []byte(text), 0o600))
	return path
}

// build compiles a Go block, and returns the path of the program.
func (s secured) build(name, block string) string {
	s.t.Helper()
	source, program := s.write(name+".go", fmt.Sprintf(exampleProgram, block)), filepath.Join(s.directory, name)
	if output, err := exec.Command("go", "build", "-o", program, source).CombinedOutput(); err != nil {
		s.t.Fatalf("the example does not compile: %v\n%s", err, output)
	}
	return program
}

// startSecured creates the files with `kelson init`, starts the members, and limits the user app to /app/. It returns a client of root.
func startSecured(ctx context.Context, t *testing.T) (secured, *clientv3.Client) {
	t.Helper()
	replacements := []string{"10.0.0.", "127.0.0.1"}
	for index, address := range listeners(t, 3) {
		replacements = append(replacements, fmt.Sprint(2379+index), strings.TrimPrefix(address, "127.0.0.1:"))
	}
	s, kelson := secured{t, t.TempDir(), strings.NewReplacer(replacements...)}, os.Getenv("KELSON_BIN")
	s.run(append([]string{kelson}, strings.Fields(s.local.Replace("init cluster m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3"))...)...)
	s.directory = filepath.Join(s.directory, "cluster")
	s.run(kelson, "certs", "client", ".", "app")
	for _, name := range []string{"m1", "m2", "m3"} {
		settings := s.local.Replace(string(must(os.ReadFile(filepath.Join(s.directory, name, "kelson.env")))(t)))
		variables := regexp.MustCompile(`(?m)^ETCD_.*`).FindAllString(strings.ReplaceAll(settings, "/etc/kelson", name), -1)
		s.spawn(append(variables, "ETCD_DATA_DIR="+name+"/data"), kelson)
	}

	file := func(name string) string { return filepath.Join(s.directory, name) }
	root := must(clientv3.New(*must(clientv3.NewClientConfig(&clientv3.ConfigSpec{
		Endpoints:   []string{s.local.Replace("https://10.0.0.1:2379")},
		DialTimeout: patience,
		Secure:      &clientv3.SecureConfig{Cert: file("root.crt"), Key: file("root.key"), Cacert: file("client-ca.crt")},
	}, zap.NewNop()))(t)))(t)
	t.Cleanup(func() { _ = root.Close() })
	must(root.Get(ctx, "ready?"))(t)
	addRole(ctx, t, root, "app", "/app/")
	for _, user := range []string{"root", "app"} {
		must(root.UserAddWithOptions(ctx, user, "", &clientv3.UserAddOptions{NoPassword: true}))(t)
		must(root.UserGrantRole(ctx, user, user))(t)
	}
	must(root.AuthEnable(ctx))(t)
	return s, root
}

// passedChecks returns how many servers have passed their last HTTP check, according to HAProxy's statistics socket.
func passedChecks(address string) int {
	connection, err := net.Dial("tcp", address)
	if err != nil {
		return 0
	}
	defer connection.Close()
	_, _ = io.WriteString(connection, "show stat\n")
	table, _ := io.ReadAll(connection)
	return strings.Count(string(table), "L7OK")
}

func TestExamplesOfTheManualWorkWithTheSecuredCluster(t *testing.T) {
	inParallel(t)
	if runtime.GOOS != "linux" {
		t.Skip("only Linux has several loopback addresses")
	}
	s, root := startSecured(patiently(t), t)
	example := s.block("go")
	s.run(s.build("direct", example), "direct")
	requireKeys(within(t), t, root, "/app/direct", 1)

	t.Run("HAProxy", func(t *testing.T) {
		if _, err := exec.LookPath("haproxy"); err != nil && os.Getenv("KELSON_REQUIRE_ALL") == "" {
			t.Skip("haproxy is not installed")
		}
		s := secured{t, s.directory, s.local}
		oneAddress := fmt.Sprintf("[]string{%q}", s.local.Replace("https://127.0.0.1:2379"))
		program := s.build("proxied", regexp.MustCompile(`\[\]string\{.*\}`).ReplaceAllString(example, oneAddress))
		statistics := listeners(t, 1)[0]
		configuration := s.local.Replace(string(must(os.ReadFile("../../../deploy/haproxy/kelson.cfg"))(t)))
		s.spawn(nil, "haproxy", "-db", "-f", s.write("haproxy.cfg", "global\n maxconn 100\n stats socket "+statistics+"\n"+configuration))
		// A server counts as up before its first check.
		for ctx := within(t); passedChecks(statistics) < members; time.Sleep(100 * time.Millisecond) {
			check(t, ctx.Err())
		}
		// HAProxy takes the members in turn, and each has a certificate of its own.
		for index := range members {
			s.run(program, fmt.Sprint("proxied", index))
		}
		requireKeys(within(t), t, root, "/app/proxied", members)
	})
}
