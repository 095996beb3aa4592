package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
)

const teamAgentFiles = 1024

func teamToken(team string) string { return team + tenantToken }

// startAgent starts an agent that confines each team to the names that begin with its own.
func (r *rivalry) startAgent(ctx context.Context) error {
	tokens := neighbourToken + " read register:*\n"
	for _, team := range []string{shop, pay} {
		tokens += fmt.Sprintf("%s read session register:%[2]s node:%[2]s write:%[2]s/\n", teamToken(team), team)
	}
	path, err := r.stage.writeFile("tokens", tokens)
	if err != nil {
		return err
	}
	r.agent, err = r.stage.startAgent(ctx, agentOptions{files: teamAgentFiles}, "--kv-writes", "--http-token-file="+path)
	return err
}

// call sends a request to Consul's API with a team's token.
func (r *rivalry) call(ctx context.Context, team, method, path, body string) (string, error) {
	path, query, _ := strings.Cut(path, "?")
	return fetch(ctx, method, fmt.Sprintf("%s/v1/%s?token=%s&%s", r.agent.HTTP, path, teamToken(team), query), body)
}

func (r *rivalry) victimPuts(ctx context.Context, path, body string) error {
	return errorOf(r.call(ctx, pay, http.MethodPut, path, body))
}

// shopTries sends a hostile request. The agent may accept it, as long as the victim isn't affected.
func (r *rivalry) shopTries(ctx context.Context, path, body string) {
	_, err := r.call(ctx, shop, http.MethodPut, path, body)
	r.stage.note("%s: PUT %s %s: error=%v", r.resource, path, body, err)
}

// victimSees returns an error unless the response contains text.
func (r *rivalry) victimSees(ctx context.Context, path, text string) error {
	body, err := r.call(ctx, pay, http.MethodGet, path, "")
	if err == nil && !strings.Contains(body, text) {
		return fmt.Errorf("%s lacks %s: %.300s", path, text, body)
	}
	return err
}

// squatServiceID registers the victim's id, both before and after the victim does.
func (r *rivalry) squatServiceID(ctx context.Context) error {
	id := pick(r.random, "pay", "pay-1", "pay:8080")
	squatter := fmt.Sprintf(`{"Name":"shop-web","ID":%q,"Port":80}`, id)

	r.shopTries(ctx, "agent/service/register", squatter)
	r.victimCan("register", r.victimPuts(ctx, "agent/service/register", fmt.Sprintf(`{"Name":"pay","ID":%q,"Port":80}`, id)))

	r.shopTries(ctx, "agent/service/register", squatter)
	r.shopTries(ctx, "agent/service/deregister/"+id, "")
	r.victimCan("keep its instance", r.victimSees(ctx, "agent/service/"+id, `"Service":"pay"`))
	return nil
}

// squatCheckID registers the id that the victim's check gets by default.
func (r *rivalry) squatCheckID(ctx context.Context) error {
	if pick(r.random, false, true) {
		r.shopTries(ctx, "agent/service/register", `{"Name":"shop-cart","Port":80,"Check":{"CheckID":"service:pay2","TTL":"1h"}}`)
	} else {
		r.shopTries(ctx, "agent/service/register", `{"Name":"shop-cart","Port":80}`)
		r.shopTries(ctx, "agent/check/register", `{"Name":"service:pay2","ServiceID":"shop-cart","TTL":"1h"}`)
	}
	r.victimCan("register", r.victimPuts(ctx, "agent/service/register", `{"Name":"pay2","Port":80,"Check":{"TTL":"1h"}}`))
	r.victimCan("pass its check", r.victimPuts(ctx, "agent/check/pass/service:pay2", ""))

	r.shopTries(ctx, "agent/check/fail/service:pay2", "")
	r.shopTries(ctx, "agent/service/maintenance/pay2?enable=true", "")
	r.shopTries(ctx, "agent/check/deregister/service:pay2", "")
	r.victimCan("stay healthy", r.victimSees(ctx, "agent/health/service/id/pay2", `"service:pay2"`))
	return nil
}

// takeOverSession uses the victim's session, whose id every reader can list.
func (r *rivalry) takeOverSession(ctx context.Context) error {
	var session struct{ ID string }
	body, err := r.call(ctx, pay, http.MethodPut, "session/create", `{"TTL":"1h"}`)
	if err := errors.Join(err, json.Unmarshal([]byte(body), &session)); err != nil {
		return err
	}

	if locked, _ := r.call(ctx, shop, http.MethodPut, "kv/shop/lock?acquire="+session.ID, ""); strings.Contains(locked, "true") {
		r.harmed("the team took a lock with the other team's session")
	}
	r.shopTries(ctx, "session/destroy/"+session.ID, "")

	r.victimCan("renew its session", r.victimPuts(ctx, "session/renew/"+session.ID, ""))
	return nil
}

// takeOverNode claims the ids that the victim's outside node uses, and then removes that node.
func (r *rivalry) takeOverNode(ctx context.Context) error {
	const node = `{"Node":%q,"ID":"40e4a748-2192-161a-0510-9bf59fe950b5","Address":"10.0.0.9","Service":{"Service":%q,"ID":"db"}}`

	r.shopTries(ctx, "catalog/register", fmt.Sprintf(node, pick(r.random, "shop-host", "pay-host"), "shop-db"))
	r.victimCan("register its node", r.victimPuts(ctx, "catalog/register", fmt.Sprintf(node, "pay-host", "pay-db")))

	r.shopTries(ctx, "catalog/deregister", pick(r.random, `{"Node":"pay-host"}`, `{"Node":"pay-host","ServiceID":"db"}`))
	r.shopTries(ctx, "agent/maintenance?enable=true", "")
	stored, err := r.root.Get(ctx, servicesPrefix+"pay-db/db@pay-host")
	if err == nil && stored.Count == 0 {
		r.harmed("the other team's outside service is gone")
	}
	return err
}
