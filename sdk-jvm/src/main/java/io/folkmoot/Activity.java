package io.folkmoot;

import java.util.List;

/** The load on a member: up to 100 clients and prefixes, busiest first. */
public record Activity(List<ClientActivity> clients, List<PrefixActivity> prefixes) {}
