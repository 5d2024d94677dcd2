// Send all kinds of requests of node-zookeeper-client, one after the other: `node client.js HOST:PORT`.
//
// Without removeRecursive and listSubTreeBFS, which miss the deepest znodes, with any server.

'use strict';

const zookeeper = require('node-zookeeper-client');

const { ACL, CreateMode, Id, Permission } = zookeeper;

const client = zookeeper.createClient(process.argv[2]);

/** Send a request, and print the error or the whole answer. */
function ask(method, ...parameters) {
    return new Promise((resolve) => {
        client[method](...parameters, (error, ...answer) => {
            console.log(method, ...parameters.map(shown), '→', ...(error ? [error.name] : answer.map(shown)));
            resolve();
        });
    });
}

function commit(transaction) {
    return new Promise((resolve) => {
        transaction.commit((error, results) => {
            console.log('commit →', error ? error.name : 'OK', results.map((result) => result.err || result.type));
            resolve();
        });
    });
}

function watch(event) {
    console.log('event', event.getName(), event.getPath());
}

function shown(value) {
    if (Array.isArray(value)) {
        return value.map(shown).sort();
    }
    if (value instanceof Function) {
        return 'watch';
    }
    if (Buffer.isBuffer(value)) {
        return value.toString();
    }
    if (value && value.id) {
        return `${value.id.scheme}:${value.id.id}:${value.permission}`;
    }
    if (value && value.czxid) {
        const { version, cversion, aversion, dataLength, numChildren } = value;
        return { version, cversion, aversion, dataLength, numChildren };
    }
    return value;
}

async function main() {
    await ask('create', '/node', Buffer.from('one'));
    await ask('create', '/node');
    await ask('create', '/node/e', CreateMode.EPHEMERAL);
    await ask('create', '/node/s-', CreateMode.PERSISTENT_SEQUENTIAL);
    await ask('create', '/node/es-', CreateMode.EPHEMERAL_SEQUENTIAL);
    await ask('mkdirp', '/node/deep/down');
    await ask('create', '/missing/child');

    await ask('getData', '/node', watch);
    await ask('getChildren', '/node', watch);
    await ask('getData', '/missing', watch);
    await ask('exists', '/node/later', watch);
    await ask('create', '/node/later');
    await ask('setData', '/node', Buffer.from('two'), 7);
    await ask('setData', '/node', Buffer.from('two'), 0);
    await ask('getData', '/node');

    // The next request is sent before this one is answered.
    client.addAuthInfo('digest', Buffer.from('bob:secret'));
    const mine = [new ACL(Permission.ALL, new Id('auth', ''))];
    await ask('create', '/node/mine', mine);
    await ask('getACL', '/node/mine');
    await ask('setACL', '/node/later', mine, 0);
    await ask('setACL', '/node/later', mine, 0);
    await ask('setACL', '/missing', mine);

    await commit(client.transaction().create('/node/t').setData('/node/t', Buffer.from('x')).check('/node/t', 1));
    await commit(client.transaction().remove('/node/t').create('/node/t').create('/node/t').check('/node'));
    await commit(client.transaction().remove('/node/t', 1));

    await ask('remove', '/node');
    await ask('remove', '/node/later', 3);
    for (const path of ['deep/down', 'deep', 'e', 'es-0000000002', 'later', 'mine', 's-0000000001']) {
        await ask('remove', `/node/${path}`);
    }
    await ask('remove', '/node');
    await ask('exists', '/node');
    client.close();
}

client.once('connected', main);
client.connect();
