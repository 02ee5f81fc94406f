"""Steps from which the written-out runs of a simulated site are made."""


def serve(site, *machines):
    """Start these machines, and wait until all are voters that acknowledge writes."""
    begun = site.scheduler.now
    for machine in machines:
        if not machine.is_on:
            machine.start()

    def all_serve():
        serving = site.serving_since(begun)
        return all(
            each in serving and each.node and not each.node.local.is_learner for each in machines
        )

    site.wait(60.0, all_serve)
    assert all_serve()


def lose(site, *machines, moves=False):
    for machine in machines:
        machine.stop()
        machine.disk = site.new_disk()
        if moves:
            machine.address = site.new_address()
