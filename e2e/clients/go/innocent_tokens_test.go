package goclient

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	// serviceTTL is the TTL of a service's lease, in seconds.
	serviceTTL = 12
	// renewalsPerTTL is how often etcd's client renews a lease within its TTL.
	renewalsPerTTL = 3
)

// service is a program that registers itself below /app/services/ with a lease, and watches /app/settings/.
type service struct {
	*innocent
	renewals <-chan *clientv3.LeaseKeepAliveResponse
	settings clientv3.WatchChan
}

// startServices starts services on one member. Half of them share a user, and the others have one each.
func startServices(ctx context.Context, c *cluster, root *innocent, index, count int) []service {
	t := c.t
	t.Helper()
	addRole(ctx, t, root, "app", "/app/")
	addUser(ctx, t, root, "shared", "app")
	users := make([]string, count)
	for number := range users {
		users[number] = "shared"
		if number%2 == 1 {
			users[number] = fmt.Sprintf("user%d", number)
			addUser(ctx, t, root, users[number], "app")
		}
	}
	services := make([]service, count)
	for number, user := range users {
		client := must(c.connectAs(c.endpoints[index], user))(t)
		lease := must(client.Grant(ctx, serviceTTL))(t).ID
		must(client.Put(ctx, fmt.Sprintf("/app/services/%d", number), user, clientv3.WithLease(lease)))(t)
		renewals := must(client.KeepAlive(ctx, lease))(t)
		<-renewals
		services[number] = service{client, renewals, must(watch(ctx, client, "/app/settings/"))(t)}
	}
	return services
}

// outliveTTL returns once the lease has been renewed for longer than its TTL from this call on.
func (s service) outliveTTL() error {
	for range len(s.renewals) + renewalsPerTTL + 1 {
		if _, isAlive := <-s.renewals; !isAlive {
			return errors.New("the lease has ended")
		}
	}
	return nil
}

// requireServicesWork checks that all are registered, that their watches go on, and that they can write and watch anew.
func requireServicesWork(ctx context.Context, t *testing.T, root *innocent, services []service) {
	t.Helper()
	requireKeys(ctx, t, root, "/app/services/", len(services))
	atOnce(t, len(services), func(number int) error {
		s, key := services[number], fmt.Sprintf("/app/state/%d/", number)
		if _, err := s.Put(ctx, key, "first"); err != nil {
			return err
		}
		// Metadata of its own gives this watcher a new stream, and so a new token: etcd would refuse an expired one.
		state, err := watch(clientv3.WithRequireLeader(ctx), s, key)
		if err != nil {
			return err
		}
		if _, err := s.Put(ctx, key, "second"); err != nil {
			return err
		}
		return receive(state, 1)
	})
	must(root.Put(ctx, "/app/settings/color", "blue"))(t)
	atOnce(t, len(services), func(number int) error { return receive(services[number].settings, 1) })
}

// requireServicesOutlastRemoval removes a member, which ends all of Kelson's simple tokens.
//
// A service whose keepalive stream ends must log in before it can renew, and a few hundred of those queue for bcrypt for
// longer than their leases last. So the test requires that no service has to make any call, which a few of them can show.
func requireServicesOutlastRemoval(ctx context.Context, c *cluster, index int, member uint64) {
	t := c.t
	root := c.enableAuth(ctx, index)
	services := startServices(ctx, c, root, index, 12)
	var before []map[string]int
	for _, s := range services {
		before = append(before, s.calls())
	}

	must(root.MemberRemove(ctx, member))(t)
	atOnce(t, len(services), func(number int) error {
		s := services[number]
		if err := errors.Join(s.outliveTTL(), s.harm()); err != nil {
			return err
		}
		if after := s.calls(); !maps.Equal(before[number], after) {
			return fmt.Errorf("the calls were %v before the removal and are %v after it", before[number], after)
		}
		return nil
	})

	// A watcher that joins a stream from before the removal.
	late := must(watch(ctx, services[0], "/app/late"))(t)
	must(root.Put(ctx, "/app/late", "value"))(t)
	check(t, receive(late, 1))
	requireServicesWork(ctx, t, root, services)
}

func TestInnocentServicesOutlastTheRemovalOfALearner(t *testing.T) {
	t.Parallel()
	c, ctx := startMember(t, cheapPasswords, "--strict-reconfig-check=false"), patiently(t)
	// The learner never starts. Its address is a relay that leads nowhere, so that no other test can take the port.
	nowhere := startRelay(t, "127.0.0.1:0", link{})
	learner := must(c.client().MemberAddAsLearner(ctx, []string{"http://" + nowhere.address}))(t)
	requireServicesOutlastRemoval(ctx, c, 0, learner.Member.ID)
}

func TestInnocentServicesOutlastTheRemovalOfAVoter(t *testing.T) {
	t.Parallel()
	c := startClusterWith(t, setup{flags: append(steadyLeader, cheapPasswords, "--strict-reconfig-check=false")})
	ctx := patiently(t)
	leader := c.leader(ctx)
	staying, leaving := (leader+1)%members, (leader+2)%members
	voter := must(c.client().Status(ctx, c.endpoints[leaving]))(t).Header.MemberId
	requireServicesOutlastRemoval(ctx, c, staying, voter)
}

// The tokens expire between two renewals.
func TestInnocentServicesOutlastTheirTokens(t *testing.T) {
	t.Parallel()
	c, ctx := startMember(t, cheapPasswords, "--auth-token-ttl=3"), patiently(t)
	root := c.enableAuth(ctx, 0)
	services := startServices(ctx, c, root, 0, 2)
	atOnce(t, len(services), func(number int) error { return services[number].outliveTTL() })
	requireServicesWork(ctx, t, root, services)
}
