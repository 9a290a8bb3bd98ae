package goclient

import (
	"context"
	"fmt"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// cheapPasswords is the lowest cost that bcrypt has.
	cheapPasswords = "--bcrypt-cost=4"
	readWrite      = clientv3.PermissionType(clientv3.PermReadWrite)
)

func passwordOf(user string) string { return "password of " + user }

// addRole adds a role that may read and write below prefix.
func addRole(ctx context.Context, t *testing.T, admin clientv3.Auth, role, prefix string) {
	t.Helper()
	must(admin.RoleAdd(ctx, role))(t)
	must(admin.RoleGrantPermission(ctx, role, prefix, clientv3.GetPrefixRangeEnd(prefix), readWrite))(t)
}

func addUser(ctx context.Context, t *testing.T, admin clientv3.Auth, user, role string) {
	t.Helper()
	must(admin.UserAdd(ctx, user, passwordOf(user)))(t)
	must(admin.UserGrantRole(ctx, user, role))(t)
}

// enableAuth adds root, enables auth, and returns a client of root on one member.
func (c *cluster) enableAuth(ctx context.Context, index int) *innocent {
	c.t.Helper()
	admin := c.client(index)
	addUser(ctx, c.t, admin, "root", "root")
	must(admin.AuthEnable(ctx))(c.t)
	return must(c.connectAs(c.endpoints[index], "root"))(c.t)
}

// A fleet that starts at once: every login waits for bcrypt, and no two are equal.
func TestInnocentCrowdLogsIn(t *testing.T) {
	const users = 1500
	c, ctx := startBusyMember(t, setup{flags: []string{cheapPasswords}}), patiently(t)
	admin, crowd := c.innocent(c.endpoints[0]), c.innocent(c.endpoints[0])
	name := func(index int) string { return fmt.Sprintf("user%d", index) }
	atOnce(t, users, func(index int) error {
		_, err := admin.UserAdd(ctx, name(index), passwordOf(name(index)))
		return err
	})
	c.enableAuth(ctx, 0)

	atOnce(t, users, func(index int) error {
		login, err := crowd.Authenticate(ctx, name(index), passwordOf(name(index)))
		if err == nil && login.Token == "" {
			return fmt.Errorf("a login has no token")
		}
		return err
	})
	admin.requireUnharmed(t)
	crowd.requireUnharmed(t)
}

// Kelson cancels a watcher that loses its permission. None of these changes takes it away.
func TestInnocentWatcherOutlastsChangesOfRoles(t *testing.T) {
	c, ctx := startMember(t, cheapPasswords), within(t)
	root := c.enableAuth(ctx, 0)
	addRole(ctx, t, root, "app", "/app/")
	addUser(ctx, t, root, "app", "app")
	app := must(c.connectAs(c.endpoints[0], "app"))(t)
	changes := must(watch(ctx, app, "/app/"))(t)
	stillWatchesAfter := func(change string) {
		t.Helper()
		must(root.Put(ctx, "/app/change", change))(t)
		if err := receive(changes, 1); err != nil {
			t.Fatalf("after %s: %v", change, err)
		}
	}

	addRole(ctx, t, root, "other", "/app/")
	addUser(ctx, t, root, "other", "other")
	must(root.UserDelete(ctx, "other"))(t)
	must(root.RoleDelete(ctx, "other"))(t)
	stillWatchesAfter("another user and role came and went")

	must(root.RoleGrantPermission(ctx, "app", "/logs/", "/logs0", readWrite))(t)
	must(root.RoleRevokePermission(ctx, "app", "/logs/", "/logs0"))(t)
	stillWatchesAfter("its role lost another range")

	must(root.RoleGrantPermission(ctx, "app", "/app/", "/app0", clientv3.PermissionType(clientv3.PermRead)))(t)
	stillWatchesAfter("its role lost the right to write")

	for role, keys := range map[string][2]string{"low": {"/app/", "/app/m"}, "high": {"/app/m", "/app0"}} {
		must(root.RoleAdd(ctx, role))(t)
		must(root.RoleGrantPermission(ctx, role, keys[0], keys[1], readWrite))(t)
		must(root.UserGrantRole(ctx, "app", role))(t)
	}
	must(root.RoleDelete(ctx, "app"))(t)
	stillWatchesAfter("two roles replaced its role, each with half of the range")

	addUser(ctx, t, root, "other", "low")
	must(root.UserChangePassword(ctx, "other", "another password"))(t)
	stillWatchesAfter("another user's password changed")
	app.requireUnharmed(t)

	// This ends the stream. The client logs in again, and resumes the watcher.
	must(root.UserChangePassword(ctx, "app", passwordOf("app")))(t)
	stillWatchesAfter("its password was set again")
}

// A client that has a password cannot log in while auth is disabled, so its watcher begins without a user.
func TestInnocentWatcherOutlastsEnablingAuth(t *testing.T) {
	c, ctx := startMember(t, cheapPasswords), within(t)
	admin := c.client()
	addRole(ctx, t, admin, "app", "/app/")
	addUser(ctx, t, admin, "app", "app")
	app := must(c.connectAs(c.endpoints[0], "app"))(t)
	changes := must(watch(ctx, app, "/app/"))(t)

	fill(ctx, t, c.enableAuth(ctx, 0), "/app/", 3, "value")
	check(t, receive(changes, 3))
}

// Kelson limits the size of a name, of a password, and of all users and roles together.
func TestInnocentLargeUsersAndRolesAreAccepted(t *testing.T) {
	const permissions = 200
	c, ctx := startBusyMember(t, setup{flags: []string{cheapPasswords}}), patiently(t)
	admin := c.client()
	user, role, password := strings.Repeat("u", 4*kilobyte), strings.Repeat("r", 4*kilobyte), strings.Repeat("p", 72)
	key := func(index int) string { return fmt.Sprintf("/%s/%d", strings.Repeat("k", 200), index) }
	must(admin.RoleAdd(ctx, role))(t)
	atOnce(t, permissions, func(index int) error {
		_, err := admin.RoleGrantPermission(ctx, role, key(index), "", readWrite)
		return err
	})
	must(admin.UserAdd(ctx, user, password))(t)
	must(admin.UserGrantRole(ctx, user, role))(t)
	root := c.enableAuth(ctx, 0)

	if got := len(must(root.RoleGet(ctx, role))(t).Perm); got != permissions {
		t.Errorf("the role has %d permissions, want %d", got, permissions)
	}
	config := c.config(c.endpoints...)
	config.Username, config.Password = user, password
	client := must(clientv3.New(config))(t)
	defer client.Close()
	must(client.Put(ctx, key(permissions-1), "value"))(t)
}
